package countersign;

import jakarta.persistence.EntityManager;
import jakarta.transaction.HeuristicMixedException;
import jakarta.transaction.HeuristicRollbackException;
import jakarta.transaction.InvalidTransactionException;
import jakarta.transaction.NotSupportedException;
import jakarta.transaction.RollbackException;
import jakarta.transaction.Status;
import jakarta.transaction.SystemException;
import jakarta.transaction.Transaction;
import jakarta.transaction.TransactionManager;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.postgresql.core.BaseConnection;
import org.postgresql.core.TransactionState;

/** The thread's JTA transaction and its connection, with unchecked exceptions. The entity manager may be null. */
record Jta(TransactionManager manager, DataSource dataSource, EntityManager entityManager) {
    private static final boolean AGROAL = Transactions.isPresent("io.agroal.api.AgroalDataSource");
    private static final String NOT_ENLISTED = "this DataSource's connection is not part of the JTA transaction;"
            + " pass a DataSource that enlists its connections";

    int status() {
        try {
            return manager.getStatus();
        } catch (SystemException error) {
            throw new JtaException(error);
        }
    }

    /** Null if the thread has no transaction. */
    Transaction current() {
        try {
            return manager.getTransaction();
        } catch (SystemException error) {
            throw new JtaException(error);
        }
    }

    Transaction begin() {
        try {
            manager.begin();
            return current();
        } catch (NotSupportedException | SystemException error) {
            throw new JtaException(error);
        }
    }

    void commit() {
        try {
            manager.commit();
        } catch (RollbackException error) {
            // Narayana reports the error of COMMIT itself, such as a deferred constraint's, as a suppressed exception.
            throw new JtaException(Stream.of(error.getSuppressed()).flatMap(HandlerGuard::causes)
                    .filter(SQLException.class::isInstance).findFirst().orElse(error));
        } catch (HeuristicMixedException | HeuristicRollbackException | SystemException error) {
            throw new JtaException(error);
        }
    }

    /** Leaves the thread without a transaction, even if a handler has suspended this one or begun another. */
    void rollBack(Transaction transaction, Throwable cause) {
        try {
            if (current() != null) {
                manager.rollback();
            }
            if (transaction.getStatus() == Status.STATUS_ACTIVE || transaction.getStatus() == Status.STATUS_MARKED_ROLLBACK) {
                manager.resume(transaction);
                manager.rollback();
            }
        } catch (Exception error) {
            cause.addSuppressed(error);
        }
    }

    /** Suspends the thread's transaction meanwhile. */
    <T> T inNewTransaction(Transactions.Work<T> work) {
        try {
            Transaction suspended = manager.suspend();
            try {
                return runAndCommit(work);
            } finally {
                manager.resume(suspended);
            }
        } catch (InvalidTransactionException | SystemException error) {
            throw new JtaException(error);
        }
    }

    private <T> T runAndCommit(Transactions.Work<T> work) {
        Transaction transaction = begin();
        try {
            T result = withConnection(work);
            commit();
            return result;
        } catch (Throwable error) {
            rollBack(transaction, error);
            throw error;
        }
    }

    void setRollbackOnly(Throwable cause) {
        try {
            manager.setRollbackOnly();
        } catch (SystemException | RuntimeException error) {
            cause.addSuppressed(error);
        }
    }

    void flush() {
        if (entityManager != null) {
            JpaFlush.flush(entityManager);
        }
    }

    /** Runs on the transaction's connection. The work must send a statement. */
    <T> T withConnection(Transactions.Work<T> work) {
        try (Connection connection = dataSource.getConnection()) {
            if (connection.getAutoCommit() || AGROAL && Agroal.lacksIntegration(dataSource)) {
                throw new JtaException(NOT_ENLISTED);
            }
            return runAndClose(connection, work);
        } catch (SQLException error) {
            throw new JtaException(error);
        }
    }

    /** JTA cannot be asked whether a connection is enlisted, but most pools end any other's transaction on its return. */
    private static <T> T runAndClose(Connection connection, Transactions.Work<T> work) throws SQLException {
        T result = work.run(connection);
        BaseConnection physical = connection.unwrap(BaseConnection.class);

        connection.close();
        if (physical.isClosed() || physical.getTransactionState() == TransactionState.IDLE) {
            throw new JtaException(NOT_ENLISTED);
        }
        return result;
    }
}
