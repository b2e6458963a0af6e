package countersign;

import countersign.HandlerTransactionException.Reason;
import jakarta.persistence.EntityManager;
import jakarta.transaction.RollbackException;
import jakarta.transaction.Status;
import jakarta.transaction.Synchronization;
import jakarta.transaction.SystemException;
import jakarta.transaction.Transaction;
import jakarta.transaction.TransactionManager;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Map;
import java.util.Objects;
import javax.sql.DataSource;

/**
 * Applies each event once, in a JTA transaction that JPA and {@code @Transactional} methods join. It is immutable and
 * thread-safe, and is separate from {@link Inbox} so that callers of that class compile and run without Jakarta.
 */
public final class JtaInbox {
    final Inbox inbox;
    final Jta jta;

    /** Applies an event in the current JTA transaction. */
    @FunctionalInterface
    public interface Handler<E extends Exception> {
        /** Returns to commit, or throws to roll back. */
        void apply() throws E;
    }

    /** For an application without JPA. {@code dataSource} must be the one that the handlers write through. */
    public JtaInbox(Inbox inbox, TransactionManager manager, DataSource dataSource) {
        this(inbox, manager, dataSource, null);
    }

    /** Flushes {@code entityManager} after each handler. It must follow the current transaction, as an injected one does. */
    public JtaInbox(Inbox inbox, TransactionManager manager, DataSource dataSource, EntityManager entityManager) {
        this.inbox = Objects.requireNonNull(inbox, "inbox");
        jta = new Jta(Objects.requireNonNull(manager, "manager"), Objects.requireNonNull(dataSource, "dataSource"), entityManager);
    }

    /**
     * Begins a transaction, records the receipt, runs the handler unless the event is a duplicate, and commits.
     * Acknowledge the event if and only if this method returns. Any exception from the handler rolls back, including a
     * checked one.
     *
     * @return true if the handler ran, and false for a duplicate
     * @throws InboxException if the event can never be applied
     * @throws HandlerTransactionException if a transaction is already active, or the handler interfered with its own
     * @throws JtaException if the database or the transaction manager fails
     */
    public <E extends Exception> boolean handle(Event event, Handler<E> handler) throws E {
        return this.<E>applyOnce(event, () -> ConsumerSpan.<E, RuntimeException>run(inbox.consumer(), ReceivedEvent.of(event), handler::apply));
    }

    private <E extends Exception> boolean applyOnce(Event event, Handler<E> handler) throws E {
        requireNoTransaction();

        Transaction transaction = jta.begin();
        try {
            if (!jta.withConnection(connection -> inbox.receive(connection, event))) {
                jta.commit();
                return false;
            }

            var guarded = new GuardedTransaction(transaction);
            guarded.open();
            handler.apply();
            guarded.commit();
            return true;
        } catch (Throwable error) {
            jta.rollBack(transaction, error);
            if (error instanceof Exception exception) {
                HandlerGuard.throwIfMisuse(exception);
            }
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

        return !handlers.ignores(event) && applyOnce(event.event(), () -> {
            try (Connection connection = jta.dataSource().getConnection()) {
                inbox.dispatch(connection, event, handlers);
            } catch (SQLException error) {
                throw new JtaException(error);
            }
        });
    }

    /** {@link Inbox#handleWebhook} with the handler in a JTA transaction. */
    public WebhookResponse handleWebhook(String secret, Map<String, ?> headers, byte[] body, Handlers handlers) {
        handlers.requireHandlers();
        return inbox.receiveWebhook(secret, headers, body, event -> handle(event, handlers));
    }

    /** {@link Inbox#checkHandlers(DataSource, Handlers, Outbox)}. */
    public void checkHandlers(Handlers handlers, Outbox contracts) {
        HandlerCheck.run(jta.dataSource(), handlers, contracts);
    }

    /** {@link Inbox#checkHandlers(DataSource, Handlers)}. */
    public void checkHandlers(Handlers handlers) {
        checkHandlers(handlers, null);
    }

    /** Runs this library's own statements in a new transaction, and commits. */
    <T> T inOwnTransaction(Transactions.Work<T> work) {
        requireNoTransaction();
        return jta.inNewTransaction(work);
    }

    boolean hasTransaction() {
        return jta.status() != Status.STATUS_NO_TRANSACTION;
    }

    private void requireNoTransaction() {
        if (hasTransaction()) {
            throw new HandlerTransactionException(Reason.ALREADY_IN_TRANSACTION);
        }
    }

    /** Follows the transaction through its commit, which runs more of the application's code. */
    private final class GuardedTransaction implements Synchronization {
        private final Transaction transaction;
        private long id;
        private RuntimeException closeFailure;

        GuardedTransaction(Transaction transaction) {
            this.transaction = transaction;
        }

        void open() {
            jta.withConnection(connection -> {
                HandlerGuard.open(connection);
                return null;
            });
        }

        void commit() {
            requireIntact();
            jta.flush();
            requireIntact();

            try {
                // Registered last, so that the guard stays open for the handler's own synchronizations.
                transaction.registerSynchronization(this);
                jta.commit();
            } catch (RollbackException | SystemException error) {
                throw new JtaException(error);
            } catch (JtaException error) {
                throw closeFailure == null ? error : closeFailure;
            }

            requireCommitted();
        }

        @Override
        public void beforeCompletion() {
            try {
                id = jta.withConnection(HandlerGuard::close);
            } catch (RuntimeException error) {
                closeFailure = error;
                jta.setRollbackOnly(error);
            }
        }

        @Override
        public void afterCompletion(int status) {}

        private void requireIntact() {
            if (!transaction.equals(jta.current())) {
                throw new HandlerTransactionException(Reason.ENDED);
            }

            int status = jta.status();
            if (status == Status.STATUS_MARKED_ROLLBACK) {
                throw new HandlerTransactionException(Reason.ROLLBACK_ONLY);
            }
            if (status != Status.STATUS_ACTIVE) {
                throw new JtaException("the transaction was rolled back while the handler ran; check its timeout");
            }
        }

        /**
         * Interposed synchronizations run after the guard is closed, and the driver reports the commit of an aborted
         * transaction as a success. Only the server knows the outcome.
         */
        private void requireCommitted() {
            jta.begin(); // a pool may refuse to lend a connection outside a transaction
            String outcome = jta.withConnection(
                    connection -> Transactions.query(connection, "SELECT pg_catalog.pg_xact_status(?::text::xid8)", id));
            jta.commit();

            if (!"committed".equals(outcome)) {
                throw new HandlerTransactionException(Reason.ROLLED_BACK_DURING_COMMIT);
            }
        }
    }
}
