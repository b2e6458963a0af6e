package countersign;

import jakarta.persistence.EntityManager;
import jakarta.persistence.PersistenceException;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import java.util.function.BooleanSupplier;
import javax.sql.DataSource;
import org.postgresql.core.BaseConnection;
import org.springframework.dao.DataIntegrityViolationException;
import org.springframework.dao.InvalidDataAccessApiUsageException;
import org.springframework.dao.QueryTimeoutException;
import org.springframework.dao.support.DataAccessUtils;
import org.springframework.jdbc.UncategorizedSQLException;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.jdbc.datasource.TransactionAwareDataSourceProxy;
import org.springframework.jdbc.support.SQLExceptionSubclassTranslator;
import org.springframework.orm.ObjectOptimisticLockingFailureException;
import org.springframework.orm.jpa.DefaultJpaDialect;
import org.springframework.orm.jpa.EntityManagerFactoryInfo;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.JpaDialect;
import org.springframework.transaction.IllegalTransactionStateException;
import org.springframework.transaction.TransactionTimedOutException;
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
        renewClosedConnection(dataSource);
        if (SpringHooks.inAfterCompletion()) {
            return unchecked(null, none -> afterCompletion(dataSource, work));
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

            try {
                return work.run(connection);
            } catch (TransactionTimedOutException error) {
                // In a before-commit callback, Spring would not roll back after a TransactionException.
                throw new QueryTimeoutException(error.getMessage(), error);
            } catch (RuntimeException error) {
                throw JPA ? Jpa.translate(error) : error;
            }
        };

        if (TransactionSynchronizationManager.getResource(dataSource) instanceof ConnectionHolder holder) {
            if (holder.hasTimeout()) {
                // This proxy limits each statement to the transaction's remaining time.
                return unchecked(null, none -> {
                    try (Connection timed = new TransactionAwareDataSourceProxy(dataSource).getConnection()) {
                        return inTransaction.run(timed);
                    }
                });
            }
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

    /** A JPA provider may return its connection to the pool at the commit. The holder then asks it for another. */
    private static void renewClosedConnection(DataSource dataSource) {
        if (TransactionSynchronizationManager.getResource(dataSource) instanceof ConnectionHolder holder
                && holder.getConnectionHandle() != null && unchecked(holder.getConnection(), Connection::isClosed)) {
            holder.requested();
            holder.released();
        }
    }

    private static <T> T afterCompletion(DataSource dataSource, Transactions.Work<T> work) throws SQLException {
        Connection connection = DataSourceUtils.getConnection(dataSource);
        try {
            if (SpringCompletion.of(connection, "the client") == null) {
                throw new SpringCompletion.Completed("the client");
            }
            return work.run(connection);
        } finally {
            DataSourceUtils.releaseConnection(connection, dataSource);
        }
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

    /** Rolls back a transaction that Spring has abandoned. */
    static void rollBack(Connection connection) {
        unchecked(null, none -> {
            if (!connection.isClosed() && !connection.getAutoCommit()) {
                connection.rollback();
            }
            return null;
        });
        if (JPA) {
            Jpa.rollBack();
        }
    }

    /** Checks a connection that Spring has bound although no transaction is in progress. */
    static void checkOutsideTransaction(BaseConnection physical, String operation) throws SQLException {
        if (TransactionSynchronizationManager.isSynchronizationActive() && SpringConnections.current().borrowed().contains(physical)) {
            SpringCommitChecks.expectOwnCommit(physical, operation, false);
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

        T result = separate ? Transactions.abortOnFailure(connection, work) : runJoined(connection, physical, work);
        if (bound.borrowed().contains(physical)) {
            SpringCommitChecks.expectOwnCommit(physical, operation, bound.managed().contains(physical));
        }
        if (bound.managed().contains(physical) && operation.equals(Transactions.RECEIVE) && Boolean.TRUE.equals(result)) {
            SpringCommitChecks.expectNoExceptionAfterReceipt();
        }
        return result;
    }

    private static <T> T runJoined(Connection connection, BaseConnection physical, Transactions.Work<T> work) throws SQLException {
        try {
            // After the transaction's deadline, a proxy would reject the statement that aborts it.
            return Transactions.abortOnFailure(DataSourceUtils.getTargetConnection(connection), target -> {
                if (JPA) {
                    Jpa.flush();
                }
                return work.run(connection);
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
        static void flush() {
            joined().forEach(JpaFlush::flush);
        }

        static void rollBack() {
            joined().forEach(entityManager -> entityManager.getTransaction().rollback());
        }

        private static List<EntityManager> joined() {
            return TransactionSynchronizationManager.getResourceMap().values().stream()
                    .filter(EntityManagerHolder.class::isInstance)
                    .map(holder -> ((EntityManagerHolder) holder).getEntityManager())
                    .filter(EntityManager::isJoinedToTransaction).toList();
        }

        /**
         * Gives an error of the flush the type that it would have in Spring's commit. In an entity callback, the
         * enclosing flush does that, and would wrap an exception that is already Spring's.
         */
        static RuntimeException translate(RuntimeException error) {
            // JPA reports a reference to an unsaved entity as an IllegalStateException.
            boolean fromJpa = error instanceof PersistenceException
                    || error instanceof IllegalStateException && error.getCause() instanceof PersistenceException;
            if (!fromJpa || JpaFlush.inEntityCallback()) {
                return error;
            }

            JpaDialect dialect = new DefaultJpaDialect();
            for (Object key : TransactionSynchronizationManager.getResourceMap().keySet()) {
                if (key instanceof EntityManagerFactoryInfo factory && factory.getJpaDialect() != null) {
                    dialect = factory.getJpaDialect();
                }
            }

            RuntimeException translated = DataAccessUtils.translateIfNecessary(error, dialect);
            // Hibernate's dialect drops JPA's OptimisticLockException from the causes, and retry rules may name it.
            return translated instanceof ObjectOptimisticLockingFailureException stale && stale.getCause() != error
                    ? new ObjectOptimisticLockingFailureException(
                            stale.getPersistentClassName(), stale.getIdentifier(), stale.getMessage(), error)
                    : translated;
        }
    }
}
