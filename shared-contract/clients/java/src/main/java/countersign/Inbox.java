package countersign;

import countersign.HandlerTransactionException.Reason;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLNonTransientConnectionException;
import java.sql.SQLTransientConnectionException;
import java.time.Duration;
import java.time.ZoneOffset;
import java.util.Objects;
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

    /** Applies an event in the transaction of the given connection. */
    @FunctionalInterface
    public interface Handler<E extends Exception> {
        /** Returns to commit, or throws to roll back. */
        void apply(Connection connection) throws SQLException, E;
    }

    private interface Dispatch {
        void apply(Connection connection, ReceivedEvent event) throws SQLException;
    }

    /** The inbox of one consumer, which keeps receipts for 60 days. */
    public Inbox(String consumer) {
        this(consumer, Duration.ofDays(60));
    }

    /** The inbox of one consumer, which keeps receipts for {@code retention}: at least 31 days. */
    public Inbox(String consumer, Duration retention) {
        this(consumer, retention, false);
    }

    private Inbox(String consumer, Duration retention, boolean allowsSideWrites) {
        this.consumer = consumer;
        this.retention = retention;
        this.allowsSideWrites = allowsSideWrites;
    }

    /**
     * A copy whose handlers may write to the inbox's database through Spring's, JTA's or Micronaut's own connections. Such a
     * write commits without the receipt, and repeats on a retry.
     */
    public Inbox allowingSideWrites() {
        return new Inbox(consumer, retention, true);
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
        Transactions.Work<Boolean> begin = open -> {
            boolean isNew = receive(open, event);
            if (isNew) {
                HandlerGuard.open(open);
            }
            return isNew;
        };
        return transact(connection, begin, handler, HandlerGuard::close);
    }

    /** {@code begin} opens the guard, unless it returns false to skip the handler. {@code end} closes it. */
    private <E extends Exception> boolean transact(
            Connection connection, Transactions.Work<Boolean> begin, Handler<E> handler, Transactions.Work<Long> end)
            throws SQLException, E {
        if (Transactions.inSpringTransaction() || isInTransaction(connection)) {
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
     * {@link #handle(Connection, Event, Handler)} with a set of handlers.
     *
     * @return also false for a Kafka record whose contract is not in the set
     * @throws MissingHandlerException if the set has no handler for any other event
     */
    public boolean handle(Connection connection, ReceivedEvent event, Handlers handlers) throws SQLException {
        return !handlers.ignores(event) && handle(connection, event.event(), open -> handlers.apply(open, event));
    }

    /**
     * Runs a worker for the subscription that this inbox names, which needs {@code delivery = "worker"}. It applies each
     * event in a transaction of its own, up to {@code concurrency} at once, and retries after database errors. At the
     * subscription's timeout, it closes a handler's connection and interrupts its thread.
     *
     * <p>Interrupt the calling thread to stop. This method then waits for the running handlers, and returns with the
     * interrupt flag set. Handlers must write through the connection that they get; in Spring, use {@link SpringInbox#run}.
     *
     * @throws SQLException only if the user may not call the workers' functions, or the database has lacked them for a minute
     * @throws HandlerMismatch for a model that {@link #checkHandlers} would refuse; a contract need not be published yet
     */
    public void run(DataSource dataSource, Handlers handlers, int concurrency) throws SQLException {
        run(dataSource, handlers, handlers::apply, concurrency);
    }

    /** {@link #run(DataSource, Handlers, int)} with one handler for every contract. */
    public void run(DataSource dataSource, Handlers.Handler<JsonNode> handler, int concurrency) throws SQLException {
        Objects.requireNonNull(handler, "handler");
        run(dataSource, null, (connection, event) ->
                handler.apply(connection, new TypedEvent<>(event, PayloadReader.DEFAULT.read(event.event(), JsonNode.class))), concurrency);
    }

    private void run(DataSource dataSource, Handlers handlers, Dispatch dispatch, int concurrency) throws SQLException {
        SideWrites.watch(Objects.requireNonNull(dataSource, "dataSource"));
        new Worker(consumer, dataSource, handlers, concurrency, (request, event) -> {
            try (Connection connection = dataSource.getConnection()) {
                transact(connection, request::start, open -> dispatch.apply(open, event), request::finish);
            }
        }).run();
    }

    String consumer() {
        return consumer;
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
     * dead-lettered. That is so for an {@link InboxException}, and when PostgreSQL rejected the data (SQLSTATE class 22
     * or 23), also if a framework has wrapped the error. Retry any other error. That includes {@link Refused}, which
     * concerns an event that the handler appended, and the errors of a login or of the driver, whatever their SQLSTATE.
     */
    public static boolean isPermanentFailure(Throwable error) {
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
     */
    public boolean receive(Connection connection, ReceivedEvent event, Handlers handlers) throws SQLException {
        return !handlers.ignores(event) && Transactions.run(connection, Transactions.RECEIVE, open -> {
            boolean isNew = record(open, event.event());
            if (isNew) {
                handlers.apply(open, event);
            }
            return isNew;
        });
    }

    private boolean record(Connection connection, Event event) throws SQLException {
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
                    throw problem.contains("consumer:") || problem.contains("retention:")
                            ? new IllegalArgumentException(problem) : new InboxException.MalformedEvent(problem);
                }
                default -> throw error;
            }
        }
    }
}
