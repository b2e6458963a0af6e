package countersign;

import countersign.HandlerTransactionException.Reason;
import java.lang.System.Logger.Level;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Deque;
import java.util.List;
import java.util.Set;
import java.util.WeakHashMap;
import javax.sql.DataSource;
import org.postgresql.core.BaseConnection;

/**
 * Keeps a plain inbox's handler from writing to the inbox's database through a framework's connection, where the write
 * would commit without the receipt. The transactions of such a connection are read-only while the handler runs, so
 * PostgreSQL decides what a write is. A failure of this guard refuses nothing.
 */
final class SideWrites {
    private static final System.Logger LOG = System.getLogger("countersign");
    private static final boolean SPRING_CONTEXT = Transactions.isPresent("org.springframework.context.ApplicationContextInitializer");
    private static final boolean AGROAL = Transactions.isPresent("io.agroal.api.AgroalDataSource");
    private static final boolean MICRONAUT = Transactions.isPresent("io.micronaut.transaction.TransactionOperations");
    private static final String READ_ONLY_TRANSACTION = "25006";
    /** It does not depend on the address, the user or the session's settings. */
    private static final String DATABASE_IDENTITY =
            "SELECT extract(epoch FROM pg_catalog.pg_postmaster_start_time()) || pg_catalog.current_database()";

    /** A connection does not reveal its DataSource, so the library remembers those that it is given. */
    private static final Set<DataSource> DATA_SOURCES = Collections.synchronizedSet(Collections.newSetFromMap(new WeakHashMap<>()));
    private static final ScopedValue<SideWrites> CURRENT = ScopedValue.newInstance();

    private final Connection own;
    private final Deque<Runnable> cleanups = new ArrayDeque<>();
    private String identity;
    private boolean hasRestricted;

    /** One of the guard's own steps. */
    interface Step {
        void run() throws SQLException;
    }

    private SideWrites(Connection own) {
        this.own = own;
    }

    static void watch(DataSource dataSource) {
        DATA_SOURCES.add(dataSource);
    }

    /** The guard of the handler that this thread is running, or null. */
    static SideWrites current() {
        return CURRENT.isBound() ? CURRENT.get() : null;
    }

    static <E extends Exception> void refuseIn(Inbox.Handler<E> handler, Connection connection) throws SQLException, E {
        var guard = new SideWrites(connection);
        try {
            guard.install();
            guard.run(handler);
        } catch (Exception error) {
            if (guard.hasRestricted && READ_ONLY_TRANSACTION.equals(Inbox.sqlState(error))) {
                throw new HandlerTransactionException(Reason.SIDE_WRITE, error);
            }
            throw error;
        } finally {
            guard.cleanups.forEach(cleanup -> attempt(cleanup::run));
        }
    }

    private void install() {
        List<DataSource> dataSources = new ArrayList<>(List.of(DATA_SOURCES.toArray(DataSource[]::new)));
        if (SPRING_CONTEXT) {
            attempt(() -> dataSources.addAll(SpringBootDataSources.find()));
        }

        if (Transactions.SPRING) {
            dataSources.forEach(dataSource -> attempt(() -> cleanups.push(SpringSideWrites.install(this, dataSource))));
        }
        if (AGROAL) {
            attempt(() -> AgroalSideWrites.install(dataSources));
        }
        if (MICRONAUT) {
            attempt(() -> cleanups.push(MicronautSideWrites.install(this)));
        }
    }

    /** A scoped value passes only one type of checked exception through. */
    @SuppressWarnings("unchecked")
    private <E extends Exception> void run(Inbox.Handler<E> handler) throws SQLException, E {
        try {
            ScopedValue.where(CURRENT, this).call(() -> {
                handler.apply(own);
                return null;
            });
        } catch (Exception error) {
            throw (E) error;
        }
    }

    /** Whether this is a second connection to the inbox's database. It begins no transaction. */
    boolean covers(Connection other) throws SQLException {
        if (!other.isWrapperFor(BaseConnection.class) || other.unwrap(BaseConnection.class) == own.unwrap(BaseConnection.class)) {
            return false;
        }
        if (identity == null) {
            identity = Transactions.queryWithoutBegin(own, DATABASE_IDENTITY);
        }

        boolean isCovered = identity.equals(Transactions.queryWithoutBegin(other, DATABASE_IDENTITY));
        hasRestricted |= isCovered;
        return isCovered;
    }

    /** Makes the current transaction of a connection read-only. */
    static void restrict(Connection connection) throws SQLException {
        try (var statement = connection.unwrap(BaseConnection.class).createStatement()) {
            statement.execute("SET TRANSACTION READ ONLY");
        }
    }

    static void attempt(Step step) {
        try {
            step.run();
        } catch (SQLException | RuntimeException | LinkageError error) {
            LOG.log(Level.DEBUG, "cannot watch a framework's connection for writes outside the inbox's transaction", error);
        }
    }
}
