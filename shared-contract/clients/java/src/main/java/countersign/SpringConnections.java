package countersign;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import javax.sql.DataSource;
import org.postgresql.core.BaseConnection;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * The PostgreSQL connections that Spring has bound to this thread, without their proxies.
 *
 * @param managed those of the current transaction. If the transaction manager has bound none, as with JTA, all of them.
 * @param borrowed those that a query on another DataSource has bound. Spring closes them without a commit.
 * @param sources the DataSource of each
 */
record SpringConnections(List<Connection> managed, List<Connection> borrowed, Map<Connection, DataSource> sources) {
    static SpringConnections current() throws SQLException {
        List<Connection> owned = new ArrayList<>();
        List<Connection> borrowed = new ArrayList<>();
        Map<Connection, DataSource> sources = new HashMap<>();

        boolean managerHasConnection = false;
        for (var resource : Map.copyOf(TransactionSynchronizationManager.getResourceMap()).entrySet()) {
            if (resource.getKey() instanceof DataSource source && resource.getValue() instanceof ConnectionHolder holder
                    && holder.getConnectionHandle() != null) {
                // JpaTransactionManager sets neither flag, and DataSourceUtils only the first.
                boolean isOwned = !holder.isSynchronizedWithTransaction() || isTransactionActive(source);
                managerHasConnection |= isOwned;
                if (holder.getConnection().isWrapperFor(BaseConnection.class)) {
                    Connection physical = holder.getConnection().unwrap(BaseConnection.class);
                    (isOwned ? owned : borrowed).add(physical);
                    sources.put(physical, source);
                }
            }
        }
        return new SpringConnections(managerHasConnection ? owned : borrowed, borrowed, sources);
    }

    /** Whether a DataSourceTransactionManager has bound the DataSource's connection. */
    static boolean isTransactionActive(DataSource source) {
        return new Probe(source).isActive();
    }

    /** Whether the transaction is known to run on other connections than this one. */
    boolean excludes(Connection connection) throws SQLException {
        return !managed.isEmpty() && !(connection.isWrapperFor(BaseConnection.class)
                && managed.contains(connection.unwrap(BaseConnection.class)));
    }

    /** Reads a holder's {@code transactionActive}, which Spring shows only to transaction managers. */
    private static final class Probe extends DataSourceTransactionManager {
        private static final long serialVersionUID = 1;

        Probe(DataSource source) {
            setDataSource(source);
        }

        boolean isActive() {
            return isExistingTransaction(doGetTransaction());
        }
    }
}
