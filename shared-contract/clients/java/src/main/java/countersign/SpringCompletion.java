package countersign;

import java.lang.System.Logger.Level;
import java.sql.Connection;
import java.sql.SQLException;
import org.postgresql.core.BaseConnection;
import org.postgresql.core.TransactionState;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Runs a call on the connection of a completed Spring transaction, which Spring will not commit again. After a commit,
 * the row is stored, so the call commits by itself and logs an error. After any other outcome, it throws.
 */
final class SpringCompletion {
    private static final System.Logger LOG = System.getLogger("countersign");
    private static final String REMEDY = "call it before the commit, as with TransactionPhase.BEFORE_COMMIT,"
            + " or in a transaction with Propagation.REQUIRES_NEW";

    private final SpringHooks hooks;
    private final ConnectionHolder holder;
    private final String operation;

    /** The transaction has already committed or rolled back. */
    static final class Completed extends SQLException {
        private static final long serialVersionUID = 1;

        Completed(String operation) {
            super(operation + " was called after the Spring transaction completed, and stored nothing; " + REMEDY, "25P01");
        }
    }

    private SpringCompletion(SpringHooks hooks, ConnectionHolder holder, String operation) {
        this.hooks = hooks;
        this.holder = holder;
        this.operation = operation;
    }

    /** Null unless an after-commit or after-completion hook is running, and this is the transaction manager's connection. */
    static SpringCompletion of(Connection connection, String operation) throws SQLException {
        SpringHooks hooks = TransactionSynchronizationManager.isActualTransactionActive() ? SpringHooks.running() : null;
        if (hooks == null || !connection.isWrapperFor(BaseConnection.class)) {
            return null;
        }

        BaseConnection physical = connection.unwrap(BaseConnection.class);
        SpringConnections bound = SpringConnections.current();
        if (!bound.managed().contains(physical) || bound.borrowed().contains(physical)) {
            return null;
        }
        var holder = (ConnectionHolder) TransactionSynchronizationManager.getResource(bound.sources().get(physical));
        return new SpringCompletion(hooks, holder, operation);
    }

    <T> T run(Connection connection, Transactions.Work<T> work) throws SQLException {
        // Hibernate restores auto-commit as soon as its transaction ends.
        if (connection.getAutoCommit() || hooks.isInCompletedTransaction()) {
            return runAndCommit(holder.getConnection(), work);
        }

        T result = Spring.run(connection, operation, work);
        TransactionSynchronizationManager.registerSynchronization(new EndIfJoined(holder.getConnection()));
        return result;
    }

    private <T> T runAndCommit(Connection connection, Transactions.Work<T> work) throws SQLException {
        // A receipt must not commit before its effects.
        if (!hooks.followsCommit() || operation.equals(Transactions.RECEIVE)) {
            throw new Completed(operation);
        }

        boolean autoCommit = connection.getAutoCommit();
        boolean readOnly = connection.isReadOnly();
        Transactions.Cleanup cleanup = () -> {
            connection.rollback(); // sends nothing after a commit
            connection.setReadOnly(readOnly);
            connection.setAutoCommit(autoCommit);
        };

        try (cleanup) {
            connection.setAutoCommit(false);
            if (readOnly) {
                connection.rollback(); // the hook may have read, and the mode cannot change during a transaction
                connection.setReadOnly(false);
            }
            T result = work.run(connection);
            commit(connection);
            return result;
        }
    }

    private void commit(Connection connection) throws SQLException {
        connection.commit();
        LOG.log(Level.ERROR, operation + " was called after the Spring transaction committed, so it committed separately."
                + " It is not atomic with that transaction; " + REMEDY);
    }

    /** The hook has either begun a transaction or joined the completed one. Only the latter leaves the call uncommitted. */
    private final class EndIfJoined implements TransactionSynchronization {
        private final Connection connection;
        private boolean sawTheEnd;

        EndIfJoined(Connection connection) {
            this.connection = connection;
        }

        @Override
        public int getOrder() {
            return HIGHEST_PRECEDENCE;
        }

        @Override
        public void beforeCompletion() {
            sawTheEnd = true;
        }

        @Override
        public void afterCommit() {
            end(true);
        }

        /** A transaction that joins in {@code afterCommit} has no callbacks, and the completed one calls only this. */
        @Override
        public void afterCompletion(int status) {
            end(!sawTheEnd && !holder.isRollbackOnly());
        }

        private void end(boolean succeeded) {
            Spring.unchecked(connection, open -> {
                if (open.isClosed() || open.unwrap(BaseConnection.class).getTransactionState() != TransactionState.OPEN) {
                    return null;
                }

                if (succeeded && hooks.followsCommit()) {
                    commit(open);
                    return null;
                }
                open.rollback();
                if (succeeded) {
                    throw new Completed(operation);
                }
                return null;
            });
        }
    }
}
