package countersign;

import io.agroal.api.AgroalDataSource;
import io.agroal.api.AgroalPoolInterceptor;
import jakarta.enterprise.inject.Any;
import jakarta.enterprise.inject.spi.CDI;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Set;
import java.util.WeakHashMap;
import javax.sql.DataSource;
import org.postgresql.core.BaseConnection;
import org.postgresql.core.TransactionState;

/** {@link SideWrites} for Agroal, the pool behind JTA in Quarkus. */
final class AgroalSideWrites implements AgroalPoolInterceptor {
    private static final boolean CDI_API = Transactions.isPresent("jakarta.enterprise.inject.spi.CDI");
    private static final Set<AgroalDataSource> POOLS = Collections.newSetFromMap(new WeakHashMap<>());

    private final Set<BaseConnection> restricted = Collections.synchronizedSet(Collections.newSetFromMap(new WeakHashMap<>()));

    private AgroalSideWrites() {}

    /** Adds the interceptor to the given pools and to those of a CDI container, where it stays. */
    static void install(List<DataSource> dataSources) {
        dataSources.forEach(dataSource -> SideWrites.attempt(() -> install(dataSource)));
        if (CDI_API) {
            Cdi.installInBeans();
        }
    }

    private static synchronized void install(DataSource dataSource) throws SQLException {
        AgroalDataSource pool = dataSource.isWrapperFor(AgroalDataSource.class) ? dataSource.unwrap(AgroalDataSource.class) : null;
        if (pool == null || !POOLS.add(pool)) {
            return;
        }

        List<AgroalPoolInterceptor> interceptors = new ArrayList<>(List.of(new AgroalSideWrites()));
        try {
            interceptors.addAll(pool.getPoolInterceptors());
        } catch (NullPointerException _) {
            // Agroal throws this if the pool has never had an interceptor.
        }
        pool.setPoolInterceptors(interceptors);
    }

    /** The driver begins the next transaction as read-only. A statement would begin it before Agroal has set it up. */
    @Override
    public void onConnectionAcquire(Connection connection) {
        SideWrites guard = SideWrites.current();
        SideWrites.attempt(() -> {
            if (guard != null && !connection.isReadOnly() && guard.covers(connection)) {
                BaseConnection physical = connection.unwrap(BaseConnection.class);
                physical.setReadOnly(true);
                restricted.add(physical);
            }
        });
    }

    @Override
    public void onConnectionReturn(Connection connection) {
        SideWrites.attempt(() -> {
            if (!restricted.isEmpty() && restricted.remove(connection.unwrap(BaseConnection.class))) {
                BaseConnection physical = connection.unwrap(BaseConnection.class);
                if (physical.getTransactionState() != TransactionState.IDLE) {
                    physical.execSQLUpdate("ROLLBACK"); // Agroal leaves it open, and the driver would refuse the change
                }
                physical.setReadOnly(false);
            }
        });
    }

    /** Loaded only if the application has CDI's API. */
    private static final class Cdi {
        static void installInBeans() {
            CDI.current().select(AgroalDataSource.class, Any.Literal.INSTANCE).handles()
                    .forEach(bean -> SideWrites.attempt(() -> install(bean.get())));
        }
    }
}
