package countersign;

import java.sql.Connection;
import java.sql.SQLException;
import javax.sql.DataSource;
import org.springframework.jdbc.CannotGetJdbcConnectionException;
import org.springframework.jdbc.datasource.ConnectionHandle;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.jdbc.datasource.TransactionAwareDataSourceProxy;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionSynchronizationUtils;

/**
 * {@link SideWrites} for one DataSource in Spring, which looks for a resource on the thread before it opens a connection.
 * An {@link Idle} resource lends read-only connections. When a transaction manager binds its own resource instead, that
 * transaction becomes read-only. Spring asks a resource whether it is void when it looks it up, replaces it or unbinds it,
 * which is the only notice of a transaction that needs neither its manager nor active synchronization.
 */
final class SpringSideWrites {
    private final SideWrites guard;
    private final DataSource dataSource;
    /** Null until the handler uses the DataSource. */
    private Boolean isCovered;
    private boolean isRemoved;

    private SpringSideWrites(SideWrites guard, DataSource dataSource) {
        this.guard = guard;
        this.dataSource = dataSource;
    }

    /** Returns the action that removes the guard. A routing DataSource is left alone, because its database can change. */
    static Runnable install(SideWrites guard, DataSource given) throws SQLException {
        DataSource dataSource = given instanceof TransactionAwareDataSourceProxy proxy ? proxy.getTargetDataSource() : given;
        var watch = new SpringSideWrites(guard, dataSource);
        if (watch.bound() != null || dataSource.isWrapperFor(AbstractRoutingDataSource.class)) {
            return () -> {};
        }

        TransactionSynchronizationManager.bindResource(dataSource, watch.new Idle());
        return watch::remove;
    }

    private void remove() {
        isRemoved = true;
        if (bound() instanceof Idle) {
            TransactionSynchronizationManager.unbindResourceIfPossible(dataSource);
        }
    }

    /** Unlike {@code getResource}, this does not ask the resource whether it is void. */
    private Object bound() {
        return TransactionSynchronizationManager.getResourceMap().get(TransactionSynchronizationUtils.unwrapResourceIfNecessary(dataSource));
    }

    private boolean isCovered() {
        if (isCovered == null) {
            isCovered = false;
            SideWrites.attempt(() -> {
                Connection connection = dataSource.getConnection();
                try {
                    isCovered = guard.covers(connection);
                } finally {
                    DataSourceUtils.doCloseConnection(connection, dataSource);
                }
            });
        }
        return isCovered;
    }

    /** Bound outside a transaction. */
    private final class Idle extends ConnectionHolder {
        Idle() {
            super(new Lender());
            setSynchronizedWithTransaction(true); // a transaction manager then opens a connection of its own
        }

        /** Otherwise Spring would borrow a connection just to compare it with one that it releases. */
        @Override
        protected boolean hasConnection() {
            return isOpen();
        }

        /** Null, so that the library does not take this for a connection of the application's. */
        @Override
        public ConnectionHandle getConnectionHandle() {
            return null;
        }

        @Override
        public boolean isVoid() {
            Object bound = bound();
            if (isRemoved || bound == this) {
                return isRemoved || !isCovered();
            }

            if (bound instanceof ConnectionHolder begun && !(begun instanceof Begun)) {
                SideWrites.attempt(() -> {
                    SideWrites.restrict(begun.getConnection());
                    var standIn = new Begun(begun, SpringConnections.isTransactionActive(dataSource));
                    TransactionSynchronizationManager.unbindResource(dataSource);
                    TransactionSynchronizationManager.bindResource(dataSource, standIn);
                });
            }
            return true;
        }
    }

    /** Stands in for a transaction's resource, to notice when the transaction ends or is suspended. */
    private final class Begun extends ConnectionHolder {
        private final ConnectionHolder original;

        Begun(ConnectionHolder original, boolean isActive) {
            super(original.getConnectionHandle());
            this.original = original;
            setTransactionActive(isActive);
            setSynchronizedWithTransaction(original.isSynchronizedWithTransaction());
            if (original.hasTimeout()) {
                setTimeoutInMillis(original.getDeadline().getTime() - System.currentTimeMillis());
            }
        }

        @Override
        public void setRollbackOnly() {
            original.setRollbackOnly();
        }

        @Override
        public void resetRollbackOnly() {
            original.resetRollbackOnly();
        }

        @Override
        public boolean isRollbackOnly() {
            return original.isRollbackOnly();
        }

        @Override
        public boolean isVoid() {
            if (!isRemoved && bound() == null) {
                TransactionSynchronizationManager.bindResource(dataSource, new Idle());
            }
            return false;
        }
    }

    /** Lends a connection for one operation, in a read-only transaction. */
    private final class Lender implements ConnectionHandle {
        private boolean wasAutoCommit;

        @Override
        public Connection getConnection() {
            try {
                Connection connection = dataSource.getConnection();
                SideWrites.attempt(() -> {
                    wasAutoCommit = connection.getAutoCommit();
                    connection.setAutoCommit(false);
                    SideWrites.restrict(connection);
                });
                return connection;
            } catch (SQLException error) {
                throw new CannotGetJdbcConnectionException("cannot get a connection from the DataSource", error);
            }
        }

        @Override
        public void releaseConnection(Connection connection) {
            SideWrites.attempt(() -> {
                try (connection) {
                    // Under JTA, the transaction manager ends the connection's transaction.
                    if (wasAutoCommit || !TransactionSynchronizationManager.isActualTransactionActive()) {
                        connection.commit();
                        connection.setAutoCommit(wasAutoCommit);
                    }
                }
            });
        }
    }
}
