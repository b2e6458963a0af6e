package countersign;

import countersign.HandlerTransactionException.Reason;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Predicate;
import javax.sql.DataSource;
import org.postgresql.core.BaseConnection;
import org.postgresql.core.TransactionState;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.transaction.IllegalTransactionStateException;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.DefaultTransactionDefinition;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Applies each event once, in a Spring transaction that JdbcTemplate and JPA join. It is immutable and thread-safe.
 * It is separate from {@link Inbox} so that callers of that class compile and run without Spring.
 */
public final class SpringInbox {
    final Inbox inbox;
    private final PlatformTransactionManager manager;
    private final DefaultTransactionDefinition definition;

    /** Applies an event in the current Spring transaction. */
    @FunctionalInterface
    public interface Handler<E extends Exception> {
        /** Returns to commit, or throws to roll back. */
        void apply() throws E;
    }

    /** The statements around a handler, which differ between {@code handle} and a worker. */
    private record Steps(Predicate<DataSource> isNew, Transactions.Work<?> openGuard, Transactions.Work<Long> closeGuard) {}

    /** Uses the transaction manager's default isolation level and timeout. */
    public SpringInbox(Inbox inbox, PlatformTransactionManager manager) {
        this(inbox, manager, TransactionDefinition.withDefaults());
    }

    /** Uses the isolation level and timeout of {@code definition}, and ignores its propagation. */
    public SpringInbox(Inbox inbox, PlatformTransactionManager manager, TransactionDefinition definition) {
        this.inbox = Objects.requireNonNull(inbox, "inbox");
        this.manager = Objects.requireNonNull(manager, "manager");
        this.definition = new DefaultTransactionDefinition(definition);
        this.definition.setPropagationBehavior(TransactionDefinition.PROPAGATION_REQUIRED);
    }

    /**
     * Begins a transaction, records the receipt, runs the handler unless the event is a duplicate, and commits.
     * Acknowledge the event if and only if this method returns. Any exception from the handler rolls back, including a
     * checked one. Database errors are Spring's unchecked exceptions.
     *
     * @return true if the handler ran, and false for a duplicate
     * @throws InboxException if the event can never be applied
     * @throws HandlerTransactionException if a transaction is already active, or the handler interfered with its own
     */
    public <E extends Exception> boolean handle(Event event, Handler<E> handler) throws E {
        return this.<E>applyOnce(event, () -> ConsumerSpan.<E, RuntimeException>run(inbox.consumer(), ReceivedEvent.of(event), handler::apply));
    }

    private <E extends Exception> boolean applyOnce(Event event, Handler<E> handler) throws E {
        Transactions.Work<Void> open = connection -> {
            HandlerGuard.open(connection);
            return null;
        };
        return transact(new Steps(dataSource -> inbox.receive(dataSource, event), open, HandlerGuard::close), handler);
    }

    /** Runs this library's own statements in a new transaction, and commits. */
    <T> T inOwnTransaction(Transactions.Work<T> work) {
        var result = new AtomicReference<T>();
        transact(new Steps(dataSource -> {
            result.set(Spring.withConnection(dataSource, work));
            return false;
        }, null, null), null);
        return result.get();
    }

    static <T> T inCurrentTransaction(Transactions.Work<T> work) {
        return Spring.unchecked(holderOf(transactionDataSource()).getConnection(), work);
    }

    private <E extends Exception> boolean transact(Steps steps, Handler<E> handler) throws E {
        if (TransactionSynchronizationManager.isActualTransactionActive()) {
            throw new HandlerTransactionException(Reason.ALREADY_IN_TRANSACTION);
        }

        TransactionStatus status = manager.getTransaction(definition);
        try {
            boolean applied = apply(status, steps, handler);
            manager.commit(status);
            return applied;
        } catch (Exception error) {
            rollBack(status, error);
            HandlerGuard.throwIfMisuse(error);
            throw error;
        } catch (Throwable error) {
            rollBack(status, error);
            throw error;
        }
    }

    /**
     * {@link #handle(Event, Handler)} with a set of handlers, each of which also gets the transaction's connection. One that
     * runs {@linkplain Handlers#outsideTransaction outside a transaction} is called unless the event has a receipt, which is stored afterwards.
     *
     * @return also false for a Kafka record whose contract is not in the set
     * @throws MissingHandlerException if the set has no handler for any other event
     */
    public boolean handle(ReceivedEvent event, Handlers handlers) {
        if (handlers.runsOutside(event)) {
            return inbox.handleOutside(this::inOwnTransaction, event, handlers);
        }
        return !handlers.ignores(event) && applyOnce(event.event(), () -> dispatch(event, handlers));
    }

    /** {@link Inbox#handleWebhook} with the handler in a Spring transaction. */
    public WebhookResponse handleWebhook(String secret, Map<String, ?> headers, byte[] body, Handlers handlers) {
        handlers.requireHandlers();
        return inbox.receiveWebhook(secret, headers, body, event -> handle(event, handlers));
    }

    /** {@link Inbox#checkHandlers(DataSource, Handlers, Outbox)}. */
    public void checkHandlers(DataSource dataSource, Handlers handlers, Outbox contracts) {
        HandlerCheck.run(Objects.requireNonNull(dataSource, "dataSource"), handlers, contracts);
    }

    /** {@link Inbox#checkHandlers(DataSource, Handlers)}. */
    public void checkHandlers(DataSource dataSource, Handlers handlers) {
        checkHandlers(dataSource, handlers, null);
    }

    /**
     * {@link Inbox#run(DataSource, Handlers, int)} with each handler in a Spring transaction.
     *
     * @param dataSource the transaction manager's
     */
    public void run(DataSource dataSource, Handlers handlers, int concurrency) throws SQLException {
        new Worker(inbox, dataSource, handlers, concurrency, (request, event) ->
                transact(new Steps(source -> true, request::start, request::finish), () -> dispatch(event, handlers))).run();
    }

    private void dispatch(ReceivedEvent event, Handlers handlers) {
        inCurrentTransaction(connection -> {
            inbox.dispatch(connection, event, handlers);
            return null;
        });
    }

    private <E extends Exception> boolean apply(TransactionStatus status, Steps steps, Handler<E> handler) throws E {
        if (!status.isNewTransaction()) {
            throw new HandlerTransactionException(Reason.ALREADY_IN_TRANSACTION);
        }

        DataSource dataSource = transactionDataSource();
        if (!steps.isNew.test(dataSource)) {
            return false;
        }

        var transaction = new GuardedTransaction(status, dataSource, steps);
        transaction.open();
        handler.apply();
        transaction.closeBeforeCommit();
        return true;
    }

    private static DataSource transactionDataSource() {
        SpringConnections bound = Spring.unchecked(null, none -> SpringConnections.current());
        if (!Spring.inTransaction() || bound.managed().size() != 1) {
            throw new IllegalTransactionStateException("handle needs a transaction with one PostgreSQL connection; use"
                    + " a JdbcTransactionManager or JpaTransactionManager that has a DataSource and synchronization on");
        }
        return bound.sources().get(bound.managed().getFirst());
    }

    private static ConnectionHolder holderOf(DataSource dataSource) {
        return (ConnectionHolder) TransactionSynchronizationManager.getResource(dataSource);
    }

    private void rollBack(TransactionStatus status, Throwable cause) {
        try {
            if (!status.isCompleted()) {
                manager.rollback(status);
            }
        } catch (RuntimeException error) {
            cause.addSuppressed(error);
        }
    }

    /** Follows the transaction through Spring's commit, which runs more of the application's code. */
    private static final class GuardedTransaction {
        private final TransactionStatus status;
        private final DataSource dataSource;
        private final Connection connection;
        private final Steps steps;
        private long id;

        GuardedTransaction(TransactionStatus status, DataSource dataSource, Steps steps) {
            this.status = status;
            this.dataSource = dataSource;
            this.steps = steps;
            connection = holder().getConnection();
        }

        private ConnectionHolder holder() {
            return holderOf(dataSource);
        }

        void open() {
            // Registered before the handler's callbacks, so that it runs first.
            TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                @Override
                public int getOrder() {
                    return HIGHEST_PRECEDENCE;
                }

                @Override
                public void afterCommit() {
                    if (!Spring.unchecked(null, none -> committed())) {
                        throw new HandlerTransactionException(Reason.ROLLED_BACK_DURING_COMMIT);
                    }
                }

                @Override
                public void afterCompletion(int outcome) {
                    // Spring does not roll back after a before-commit callback throws a TransactionException, such as
                    // a timeout. Hibernate would then keep the connection, and its receipt would block every retry.
                    if (outcome == STATUS_UNKNOWN) {
                        Spring.rollBack(connection);
                    }
                }
            });

            Spring.unchecked(null, none -> steps.openGuard.run(connection));
        }

        /** The guard stays open for the handler's before-commit callbacks, and for entity callbacks in the flush. */
        void closeBeforeCommit() {
            requireIntact();
            TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                @Override
                public void beforeCommit(boolean readOnly) {
                    requireIntact();
                    status.flush();
                    requireIntact();
                    id = Spring.unchecked(connection, steps.closeGuard);
                }
            });
        }

        private void requireIntact() {
            Spring.unchecked(null, none -> {
                if (connection.unwrap(BaseConnection.class).getTransactionState() != TransactionState.OPEN) {
                    HandlerGuard.close(connection); // fails with the reason
                }
                return null;
            });

            if (holder().hasTimeout()) {
                holder().getTimeToLiveInMillis(); // throws after the deadline
            }
            if (status.isRollbackOnly()) {
                throw new HandlerTransactionException(Reason.ROLLBACK_ONLY);
            }
        }

        /**
         * Spring's {@code beforeCompletion} callbacks and Hibernate's last flush run after the guard is closed, and
         * the driver reports the commit of an aborted transaction as a success. Only the server knows the outcome.
         */
        private boolean committed() throws SQLException {
            if (!connection.isClosed()) {
                return committed(connection);
            }
            // The JPA provider has returned the transaction's connection to the pool.
            try (Connection another = dataSource.getConnection()) {
                return committed(another);
            }
        }

        private boolean committed(Connection on) throws SQLException {
            return "committed".equals(Transactions.queryWithoutBegin(on, "SELECT pg_catalog.pg_xact_status('" + id + "')"));
        }
    }
}
