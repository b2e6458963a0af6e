package countersign;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import java.util.function.BooleanSupplier;
import javax.sql.DataSource;
import org.postgresql.core.BaseConnection;
import org.springframework.dao.DataIntegrityViolationException;
import org.springframework.dao.InvalidDataAccessApiUsageException;
import org.springframework.jdbc.UncategorizedSQLException;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.support.SQLExceptionSubclassTranslator;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.transaction.IllegalTransactionStateException;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Takes part in Spring's transactions. This class is loaded only if the application has spring-jdbc. */
final class Spring {
    private static final boolean JPA = Transactions.isPresent("org.springframework.orm.jpa.EntityManagerHolder")
            && Transactions.isPresent("jakarta.persistence.EntityManager");

    private Spring() {}

    static boolean inTransaction() {
        return TransactionSynchronizationManager.isActualTransactionActive()
                && TransactionSynchronizationManager.isSynchronizationActive();
    }

    /** Runs on the connection of the current transaction. */
    static <T> T withConnection(DataSource dataSource, Transactions.Work<T> work) {
        if (SpringCompletion.inAfterCompletion()) {
            throw new IllegalTransactionStateException(new SpringCompletion.Completed("the client").getMessage());
        }
        if (!inTransaction()) {
            throw new IllegalTransactionStateException(
                    "no Spring transaction is active; use @Transactional or a TransactionTemplate");
        }
        // The application cannot commit a connection that it did not pass, so it must be the transaction's.
        Transactions.Work<T> inTransaction = connection -> {
            SpringConnections bound = SpringConnections.current();
            if (bound.excludes(connection)) {
                throw preventCommit(bound, new SQLException("this DataSource is not the current Spring transaction's;"
                        + " pass the transaction manager's DataSource"));
            }
            return work.run(connection);
        };
        if (TransactionSynchronizationManager.getResource(dataSource) instanceof ConnectionHolder holder) {
            return unchecked(holder.getConnection(), inTransaction);
        }
        // A transaction-aware proxy returns the transaction's connection. DataSourceUtils would bind any other
        // connection to the thread too, after which it would pass for the transaction's.
        return unchecked(null, none -> {
            if (SpringConnections.current().managed().isEmpty()) {
                var error = new IllegalTransactionStateException("the current Spring transaction has no PostgreSQL"
                        + " connection; set the transaction manager's DataSource, or pass a Connection");
                failCommitIf(() -> true, error);
                throw error;
            }
            try (Connection connection = dataSource.getConnection()) {
                return inTransaction.run(connection);
            }
        });
    }

    static <T> T unchecked(Connection connection, Transactions.Work<T> work) {
        try {
            return work.run(connection);
        } catch (SpringCompletion.Completed error) {
            throw new IllegalTransactionStateException(error.getMessage(), error);
        } catch (Refused error) {
            throw new DataIntegrityViolationException(error.getMessage(), error);
        } catch (SQLException error) {
            var translated = new SQLExceptionSubclassTranslator().translate("countersign", null, error);
            throw translated != null ? translated : new UncategorizedSQLException("countersign", null, error);
        }
    }

    /** Checks a connection that Spring has bound although no transaction is in progress. */
    static void checkOutsideTransaction(BaseConnection physical, String operation) throws SQLException {
        if (SpringCompletion.inAfterCompletion()) {
            SpringConnections bound = SpringConnections.current();
            if (bound.managed().contains(physical)) {
                SpringCompletion.tooLate(bound.sources().get(physical), operation);
            }
        } else if (TransactionSynchronizationManager.isSynchronizationActive()
                && SpringConnections.current().borrowed().contains(physical)) {
            SpringCompletion.expectOwnCommit(physical, operation, false);
        }
    }

    /** {@link Transactions#run} while a Spring transaction is active. */
    static <T> T run(Connection connection, String operation, Transactions.Work<T> work) throws SQLException {
        SpringConnections bound = SpringConnections.current();
        boolean separate = bound.excludes(connection);
        BaseConnection physical;
        try {
            Transactions.requireTransaction(connection, operation);
            physical = connection.unwrap(BaseConnection.class);
            // A pool with auto-commit off hands out such connections. One with writes is the caller's own transaction.
            if (separate && Transactions.query(connection, "SELECT pg_current_xact_id_if_assigned()") == null) {
                throw new SQLException(operation + " was given a connection outside the current Spring transaction;"
                        + " pass the transaction manager's DataSource");
            }
        } catch (SQLException | RuntimeException error) {
            preventCommit(bound, error);
            throw error;
        }
        if (bound.borrowed().contains(physical)) {
            SpringCompletion.expectOwnCommit(physical, operation, bound.managed().contains(physical));
        } else if (bound.managed().contains(physical)) {
            SpringCompletion.requireUncommitted(physical, bound.sources().get(physical), operation);
        }
        if (separate) {
            return Transactions.abortOnFailure(connection, work);
        }
        try {
            return Transactions.abortOnFailure(connection, open -> {
                if (JPA) {
                    Jpa.flush();
                }
                return work.run(open);
            });
        } catch (SQLException | RuntimeException error) {
            failCommitIf(() -> Transactions.isAborted(physical), error);
            throw error;
        }
    }

    private static <E extends Exception> E preventCommit(SpringConnections bound, E cause) {
        bound.managed().forEach(Transactions::abort);
        failCommitIf(() -> true, cause);
        return cause;
    }

    /**
     * The driver reports the commit of an aborted transaction as a success, so Spring would run its after-commit
     * hooks. Unlike the rollback-only flag, a condition lets the caller recover with any kind of savepoint.
     */
    private static void failCommitIf(BooleanSupplier condition, Exception cause) {
        TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
            @Override
            public int getOrder() {
                return HIGHEST_PRECEDENCE;
            }

            @Override
            public void beforeCommit(boolean readOnly) {
                if (condition.getAsBoolean()) {
                    // Spring would not roll back after a TransactionException, such as UnexpectedRollbackException.
                    throw new InvalidDataAccessApiUsageException(
                            "the transaction was rolled back after an earlier failure: " + cause.getMessage(), cause);
                }
            }
        });
    }

    /** Loaded only if the application has spring-orm and JPA. */
    private static final class Jpa {
        /** Writes pending changes, so that their row locks order the events of an aggregate. */
        static void flush() {
            for (Object resource : List.copyOf(TransactionSynchronizationManager.getResourceMap().values())) {
                if (resource instanceof EntityManagerHolder holder
                        && holder.getEntityManager().isJoinedToTransaction() && !inEntityCallback()) {
                    holder.getEntityManager().flush();
                }
            }
        }

        /** A flush from a callback such as {@code @PostUpdate} would recurse, and JPA has no API to detect one. */
        private static boolean inEntityCallback() {
            return StackWalker.getInstance().walk(frames -> frames.map(StackWalker.StackFrame::getClassName).anyMatch(
                    name -> name.startsWith("org.hibernate.event.")));
        }
    }
}
