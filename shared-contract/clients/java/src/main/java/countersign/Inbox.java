package countersign;

import countersign.HandlerTransactionException.Reason;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLNonTransientConnectionException;
import java.sql.SQLTransientConnectionException;
import java.time.Duration;
import java.time.ZoneOffset;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.atomic.AtomicReference;
import javax.sql.DataSource;
import org.postgresql.core.BaseConnection;
import org.postgresql.core.TransactionState;
import org.postgresql.util.PSQLException;
import tools.jackson.databind.JsonNode;

/**
 * Deduplicates received events. It is immutable and thread-safe. With Spring, wrap it in a {@link SpringInbox}, and with
 * JTA in a {@link JtaInbox}.
 */
public final class Inbox {
    private static final String RECEIVE =
            "SELECT countersign.receive_in_transaction(?, ?, ?, ?, ?::timestamptz, make_interval(secs => ?))::text";

    /** Runs after {@code receive} has stored a receipt. {@link JtaReceipts} binds it. */
    static final ScopedValue<Runnable> AFTER_RECEIPT = ScopedValue.newInstance();

    private final String consumer;
    private final Duration retention;
    private final boolean allowsSideWrites;
    private final Duration stopLimit;

    /** Applies an event in the transaction of the given connection. */
    @FunctionalInterface
    public interface Handler<E extends Exception> {
        /** Returns to commit, or throws to roll back. */
        void apply(Connection connection) throws SQLException, E;
    }

    /** Applies a webhook's event in a transaction of the application's framework. */
    @FunctionalInterface
    public interface Receiver {
        /** Calls {@code receive} or {@code handle}, and returns only after the commit. */
        void apply(ReceivedEvent event) throws Exception;
    }

    /** The inbox of one consumer, which keeps receipts for 60 days. */
    public Inbox(String consumer) {
        this(consumer, Duration.ofDays(60));
    }

    /** The inbox of one consumer, which keeps receipts for {@code retention}: at least 31 days. */
    public Inbox(String consumer, Duration retention) {
        this(consumer, retention, false, Duration.ofSeconds(25));
    }

    private Inbox(String consumer, Duration retention, boolean allowsSideWrites, Duration stopLimit) {
        this.consumer = consumer;
        this.retention = retention;
        this.allowsSideWrites = allowsSideWrites;
        this.stopLimit = stopLimit;
    }

    /**
     * A copy whose handlers may write to the inbox's database through Spring's, JTA's or Micronaut's own connections. Such a
     * write commits without the receipt, and repeats on a retry.
     */
    public Inbox allowingSideWrites() {
        return new Inbox(consumer, retention, true, stopLimit);
    }

    /** A copy whose worker, when it stops, waits this long for its handlers before it cancels them. The default is 25 seconds. */
    public Inbox withStopLimit(Duration limit) {
        if (limit.isNegative()) {
            throw new IllegalArgumentException("the stop limit is " + limit + "; pass zero or more");
        }
        return new Inbox(consumer, retention, allowsSideWrites, limit);
    }

    /**
     * Fails if a handler's contract is unknown, or if its model has a property that no payload would fill. Call it once
     * before you handle events. It changes nothing in the database, and begins no transaction.
     *
     * <p>The known contracts are those that are published in the database, and those of {@code contracts}, which may be null.
     * Without any, it checks only that Jackson can read the models. If the database fails, it logs a warning and checks the rest.
     *
     * @throws HandlerMismatch with every finding
     */
    public void checkHandlers(Connection connection, Handlers handlers, Outbox contracts) {
        HandlerCheck.run(Objects.requireNonNull(connection, "connection"), handlers, contracts);
    }

    /** {@link #checkHandlers(Connection, Handlers, Outbox)} with only the published contracts. */
    public void checkHandlers(Connection connection, Handlers handlers) {
        checkHandlers(connection, handlers, null);
    }

    /**
     * {@link #checkHandlers(Connection, Handlers, Outbox)} on a connection of its own. The inbox remembers the
     * DataSource, to refuse a handler's writes through it in Spring or JTA.
     */
    public void checkHandlers(DataSource dataSource, Handlers handlers, Outbox contracts) {
        SideWrites.watch(Objects.requireNonNull(dataSource, "dataSource"));
        HandlerCheck.run(dataSource, handlers, contracts);
    }

    /** {@link #checkHandlers(DataSource, Handlers, Outbox)} with only the published contracts. */
    public void checkHandlers(DataSource dataSource, Handlers handlers) {
        checkHandlers(dataSource, handlers, null);
    }

    /**
     * Begins a transaction, records the receipt, runs the handler unless the event is a duplicate, and commits.
     * Acknowledge the event if and only if this method returns. The connection's auto-commit mode is restored.
     *
     * @return true if the handler ran, and false for a duplicate
     * @throws InboxException if the event can never be applied
     * @throws HandlerTransactionException if the connection, Spring or JTA is already in a transaction, or the handler
     *     interfered with its own or tried to write through a framework's connection
     */
    public <E extends Exception> boolean handle(Connection connection, Event event, Handler<E> handler)
            throws SQLException, E {
        return this.<E>applyOnce(connection, event, open -> ConsumerSpan.<SQLException, E>run(consumer, ReceivedEvent.of(event), () -> handler.apply(open)));
    }

    private <E extends Exception> boolean applyOnce(Connection connection, Event event, Handler<E> handler) throws SQLException, E {
        Transactions.Work<Boolean> begin = open -> {
            boolean isNew = receive(open, event);
            if (isNew) {
                HandlerGuard.open(open);
            }
            return isNew;
        };
        return transact(connection, begin, handler, HandlerGuard::close);
    }

    /** Runs this library's own statements in a new transaction, and commits. */
    <T> T inOwnTransaction(Connection connection, Transactions.Work<T> work) throws SQLException {
        var result = new AtomicReference<T>();
        transact(connection, open -> {
            result.set(work.run(open));
            return false;
        }, null, null);
        return result.get();
    }

    /** {@code begin} opens the guard, unless it returns false to skip the handler. {@code end} closes it. */
    private <E extends Exception> boolean transact(
            Connection connection, Transactions.Work<Boolean> begin, Handler<E> handler, Transactions.Work<Long> end)
            throws SQLException, E {
        if (hasTransaction(connection)) {
            throw new HandlerTransactionException(Reason.ALREADY_IN_TRANSACTION);
        }

        boolean autoCommit = connection.getAutoCommit();
        Transactions.Cleanup cleanup = () -> {
            HandlerGuard.rollBack(connection); // sends nothing after a commit
            connection.setAutoCommit(autoCommit);
        };

        try (cleanup) {
            connection.setAutoCommit(false);
            boolean applied = begin.run(connection);
            if (applied) {
                apply(handler, connection);
                end.run(connection);
            }
            connection.commit();
            return applied;
        } catch (Exception error) {
            HandlerGuard.throwIfMisuse(error);
            throw error;
        }
    }

    private <E extends Exception> void apply(Handler<E> handler, Connection connection) throws SQLException, E {
        if (allowsSideWrites) {
            handler.apply(connection);
        } else {
            SideWrites.refuseIn(handler, connection);
        }
    }

    /**
     * {@link #handle(Connection, Event, Handler)} with a set of handlers. One that runs {@linkplain Handlers#outsideTransaction
     * outside a transaction} is called unless the event has a receipt, which is stored afterwards.
     *
     * @return also false for a Kafka record whose contract is not in the set
     * @throws MissingHandlerException if the set has no handler for any other event
     */
    public boolean handle(Connection connection, ReceivedEvent event, Handlers handlers) throws SQLException {
        if (handlers.runsOutside(event)) {
            return handleOutside(work -> inOwnTransaction(connection, work), event, handlers);
        }
        return !handlers.ignores(event) && applyOnce(connection, event.event(), open -> dispatch(open, event, handlers));
    }

    /** Runs a handler outside a transaction, between a trial of its event's receipt and the receipt itself. */
    <E extends Exception> boolean handleOutside(Transactions.Runner<Boolean, E> transactions, ReceivedEvent event, Handlers handlers) throws E {
        boolean isNew = transactions.run(open -> {
            Transactions.requireTransaction(open, "handle");
            Transactions.execute(open, "SAVEPOINT countersign_trial");
            boolean isRecorded = record(open, event.event());
            Transactions.execute(open, "ROLLBACK TO countersign_trial");
            return isRecorded;
        });

        if (isNew) {
            dispatchOutside(event, handlers);
            transactions.run(open -> record(open, event.event().withoutTimestamp())); // a purge meanwhile must not make it too old
        }
        return isNew;
    }

    /** Calls the event's handler in its span. */
    void dispatch(Connection connection, ReceivedEvent event, Handlers handlers) throws SQLException {
        ConsumerSpan.<SQLException, RuntimeException>run(consumer, event, () -> handlers.apply(connection, event));
    }

    void dispatchOutside(ReceivedEvent event, Handlers handlers) {
        try {
            dispatch(null, event, handlers);
        } catch (SQLException impossible) {
            throw new HandlerException(impossible); // such a handler wraps its own checked exceptions
        }
    }

    /**
     * Verifies a subscription's webhook request, applies its event as {@link #handle(Connection, ReceivedEvent, Handlers)} does,
     * logs a failure, and returns the response to send.
     *
     * @param secret the subscription's
     * @param headers the request's; each value is a {@code String} or a {@code List} of them
     * @param body the raw request body
     * @throws IllegalArgumentException for a malformed secret
     */
    public WebhookResponse handleWebhook(String secret, Map<String, ?> headers, byte[] body, DataSource dataSource, Handlers handlers) {
        handlers.requireHandlers();
        SideWrites.watch(Objects.requireNonNull(dataSource, "dataSource"));
        Transactions.Runner<Boolean, SQLException> borrowing = work -> {
            try (Connection connection = dataSource.getConnection()) {
                return work.run(connection);
            }
        };

        return receiveWebhook(secret, headers, body, event -> {
            if (handlers.runsOutside(event)) {
                handleOutside(work -> borrowing.run(connection -> inOwnTransaction(connection, work)), event, handlers);
            } else {
                borrowing.run(connection -> handle(connection, event, handlers));
            }
        });
    }

    /** Like {@link #handleWebhook}, for a framework that begins its own transactions. */
    public WebhookResponse receiveWebhook(String secret, Map<String, ?> headers, byte[] body, Receiver receiver) {
        return WebhookResponse.of(consumer, secret, headers, body, Objects.requireNonNull(receiver, "receiver"));
    }

    /**
     * Runs a worker for the subscription that this inbox names, which needs {@code delivery = "worker"}. It applies each
     * event in a transaction of its own, up to {@code concurrency} at once, and retries after database errors. At the
     * subscription's timeout, it closes a handler's connection and interrupts its thread.
     *
     * <p>Interrupt the calling thread to stop. This method then waits for the running handlers up to the {@linkplain #withStopLimit
     * limit}, interrupts the rest and gives their events back. It returns at most four seconds after the limit, with the
     * interrupt flag set. Handlers must write through the connection that they get; in Spring, use {@link SpringInbox#run}.
     *
     * @throws SQLException only if the user may not call the workers' functions, or the database has lacked them for a minute
     * @throws HandlerMismatch for a model that {@link #checkHandlers} would refuse; a contract need not be published yet
     */
    public void run(DataSource dataSource, Handlers handlers, int concurrency) throws SQLException {
        SideWrites.watch(Objects.requireNonNull(dataSource, "dataSource"));
        new Worker(this, dataSource, handlers, concurrency, (request, event) -> {
            try (Connection connection = dataSource.getConnection()) {
                transact(connection, request::start, open -> dispatch(open, event, handlers), request::finish);
            }
        }).run();
    }

    /** {@link #run(DataSource, Handlers, int)} with one handler for every contract. */
    public void run(DataSource dataSource, Handlers.Handler<JsonNode> handler, int concurrency) throws SQLException {
        run(dataSource, Handlers.single(handler), concurrency);
    }

    String consumer() {
        return consumer;
    }

    Duration stopLimit() {
        return stopLimit;
    }

    /** Whether Spring, JTA or the connection is in a transaction. */
    static boolean hasTransaction(Connection connection) throws SQLException {
        return Transactions.inSpringTransaction() || isInTransaction(connection);
    }

    private static boolean isInTransaction(Connection connection) throws SQLException {
        if (!connection.isWrapperFor(BaseConnection.class)) {
            return false; // receive rejects it
        }
        if (connection.unwrap(BaseConnection.class).getTransactionState() != TransactionState.IDLE) {
            return true;
        }
        if (connection.getAutoCommit()) {
            return false;
        }

        // JDBC forbids this call on a connection that JTA has enlisted. On any other idle one, it sends nothing.
        try {
            connection.commit();
            return false;
        } catch (SQLException _) {
            return true;
        }
    }

    /** The SQLSTATE of a database error, however a framework has wrapped it; otherwise null. */
    public static String sqlState(Throwable error) {
        return HandlerGuard.causes(error).filter(SQLException.class::isInstance)
                .map(cause -> ((SQLException) cause).getSQLState()).filter(Objects::nonNull).findFirst().orElse(null);
    }

    /**
     * Whether an error from parsing or handling an event means that the event can never be applied, and should be
     * dead-lettered. That is so for {@link Reject} and an {@link InboxException}, and when PostgreSQL rejected the data (SQLSTATE
     * class 22 or 23), also if a framework has wrapped the error. Retry any other error. That includes {@link RetryLater}, whatever
     * its cause; {@link Refused}, which concerns an event that the handler appended; and the errors of a login or of the driver,
     * whatever their SQLSTATE.
     */
    public static boolean isPermanentFailure(Throwable error) {
        if (Failure.decisionIn(error) instanceof Throwable decision) {
            return decision instanceof Reject;
        }

        for (Throwable cause : HandlerGuard.causes(error).toList()) {
            if (cause instanceof InboxException) {
                return true;
            }
            if (cause instanceof SQLException sql) {
                return sql.getSQLState() != null && sql.getSQLState().matches("2[23]...")
                        && HandlerGuard.causes(error).noneMatch(Inbox::isConnectionOrDriverError);
            }
        }
        return false;
    }

    private static boolean isConnectionOrDriverError(Throwable error) {
        if (error instanceof PSQLException driver) {
            var server = driver.getServerErrorMessage();
            return server == null || "FATAL".equals(server.getSeverity());
        }
        // The server may translate the severity. Spring's classes may be absent, so they are matched by name.
        return error instanceof SQLTransientConnectionException || error instanceof SQLNonTransientConnectionException
                || error.getClass().getSimpleName().matches("Cannot(CreateTransaction|GetJdbcConnection)Exception");
    }

    /** {@link #receive(Connection, Event)} in the current Spring transaction, with Spring's unchecked exceptions. */
    public boolean receive(DataSource dataSource, Event event) {
        return Transactions.runInSpring(dataSource, connection -> receive(connection, event));
    }

    /**
     * Records the event in the transaction. After any exception, the transaction cannot commit. Prefer {@link #handle}:
     * if your code catches an SQL error, the driver reports a successful commit although it rolled back.
     *
     * @return true if you must apply the event, and false for a duplicate
     * @throws InboxException if the event can never be applied
     */
    public boolean receive(Connection connection, Event event) throws SQLException {
        return Transactions.run(connection, Transactions.RECEIVE, open -> record(open, event));
    }

    /**
     * {@link #receive(Connection, Event)}, followed by the event's handler unless it is a duplicate. The caller commits.
     *
     * @return whether a handler ran
     * @throws MissingHandlerException as {@link #handle(Connection, ReceivedEvent, Handlers)} does
     * @throws HandlerTransactionException if the event's handler must run outside a transaction
     */
    public boolean receive(Connection connection, ReceivedEvent event, Handlers handlers) throws SQLException {
        return !handlers.ignores(event) && Transactions.run(connection, Transactions.RECEIVE, open -> {
            if (handlers.runsOutside(event)) {
                throw Hint.add(new HandlerTransactionException(Reason.ALREADY_IN_TRANSACTION),
                        "receive cannot run a handler that is marked with outsideTransaction; call handle or handleWebhook for its events");
            }

            boolean isNew = record(open, event.event());
            if (isNew) {
                dispatch(open, event, handlers);
            }
            return isNew;
        });
    }

    boolean record(Connection connection, Event event) throws SQLException {
        if ((event.id() + event.tenantId()).contains("\0")) {
            throw new InboxException.MalformedEvent("the event id or tenant id contains a NUL character");
        }

        var writtenAt = event.writtenAt() == null ? null : event.writtenAt().atOffset(ZoneOffset.UTC);
        try {
            boolean isNew = Transactions.toBoolean(Transactions.query(connection, RECEIVE,
                    consumer, event.id(), event.content(), event.tenantId(), writtenAt, retention.toSeconds()));
            if (isNew && AFTER_RECEIPT.isBound()) {
                AFTER_RECEIPT.get().run();
            }
            return isNew;
        } catch (PSQLException error) {
            switch (String.valueOf(error.getSQLState())) {
                case "CS020" -> throw new InboxException.IdentityCollision(event.id());
                case "CS021" -> throw new InboxException.TooOld(event.id());
                case Outbox.REFUSED -> {
                    String problem = "cannot record the event: " + error.getServerErrorMessage().getDetail();
                    // A wrong consumer name or retention fails every event, so it must not look like a poison message.
                    throw "event_identity".equals(error.getServerErrorMessage().getConstraint())
                            ? new InboxException.MalformedEvent(problem) : new IllegalArgumentException(problem);
                }
                default -> throw error;
            }
        }
    }
}
