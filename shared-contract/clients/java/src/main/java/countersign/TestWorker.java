package countersign;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;

/**
 * Applies the events that a test has appended in order, including those that the handlers append, without {@code serve}. It
 * needs a database from {@link TestDatabase#prepare}. If the test is in a transaction, all handlers join it.
 *
 * <p>{@code runHandlers} returns the events that it has applied. It throws a handler's exception, or {@link TooManyEvents}.
 */
public final class TestWorker {
    private static final String NEXT = "SELECT headers, body FROM countersign.next_test_event(?, ?, ?)";
    private static final String OPERATION = "runHandlers";

    private final Handlers handlers;
    private boolean scheduled;
    private int limit = 1000;

    /** Events remain after the limit. */
    public static final class TooManyEvents extends RuntimeException {
        private static final long serialVersionUID = 1;

        private TooManyEvents(int limit) {
            super("events remain after the limit of " + limit + "; check for handlers that append to each other for ever, or raise it with limit(…)");
        }
    }

    private interface Source<E extends Exception> {
        /** Null at the end. */
        ReceivedEvent next() throws E;
    }

    private interface Sink<E extends Exception> {
        boolean handle(ReceivedEvent event) throws E;
    }

    /** Applies the events of these handlers' contracts. */
    public TestWorker(Handlers handlers) {
        this.handlers = Objects.requireNonNull(handlers, "handlers");
    }

    /** Goes on to the scheduled events that are not due yet. */
    public TestWorker scheduled() {
        scheduled = true;
        return this;
    }

    /** The most events of one run. Defaults to 1,000. */
    public TestWorker limit(int events) {
        limit = events;
        return this;
    }

    /** Runs the handlers on this connection. */
    public List<ReceivedEvent> runHandlers(Inbox inbox, Connection connection) throws SQLException {
        if (Inbox.hasTransaction(connection)) {
            return join(inbox, connection, () -> { });
        }
        return loop(() -> inbox.inOwnTransaction(connection, open -> next(inbox, open)), event -> inbox.handle(connection, event, handlers));
    }

    /** Runs the handlers in Spring's transactions. */
    public List<ReceivedEvent> runHandlers(SpringInbox spring) {
        if (Transactions.inSpringTransaction()) {
            return SpringInbox.inCurrentTransaction(connection -> join(spring.inbox, connection, () -> { }));
        }
        return loop(() -> spring.inOwnTransaction(open -> next(spring.inbox, open)), event -> spring.handle(event, handlers));
    }

    /** Runs the handlers in JTA's transactions. */
    public List<ReceivedEvent> runHandlers(JtaInbox jta) {
        if (jta.hasTransaction()) {
            jta.jta.flush();
            return jta.jta.withConnection(connection -> join(jta.inbox, connection, jta.jta::flush));
        }
        return loop(() -> jta.inOwnTransaction(open -> next(jta.inbox, open)), event -> jta.handle(event, handlers));
    }

    private <E extends Exception> List<ReceivedEvent> loop(Source<E> source, Sink<E> sink) throws E {
        List<ReceivedEvent> applied = new ArrayList<>();
        for (int count = 0; source.next() instanceof ReceivedEvent event; count++) {
            if (count >= limit) {
                throw new TooManyEvents(limit);
            }
            if (sink.handle(event)) {
                applied.add(event);
            }
        }
        return applied;
    }

    /** Runs each handler in a savepoint of the test's transaction. In Spring, {@link Transactions#run} flushes JPA. */
    private List<ReceivedEvent> join(Inbox inbox, Connection connection, Runnable flush) throws SQLException {
        return loop(() -> Transactions.run(connection, OPERATION, open -> next(inbox, open)), event -> {
            Transactions.execute(connection, "SAVEPOINT countersign_test");
            try {
                boolean isNew = inbox.record(connection, event.event());
                if (isNew) {
                    inbox.dispatch(connection, event, handlers);
                }
                flush.run();
                return Transactions.run(connection, OPERATION, open -> {
                    Transactions.execute(open, "RELEASE countersign_test");
                    return isNew;
                });
            } catch (Throwable error) {
                try {
                    Transactions.execute(connection, "ROLLBACK TO countersign_test; RELEASE countersign_test");
                } catch (SQLException ended) {
                    error.addSuppressed(ended);
                }
                throw error;
            }
        });
    }

    private ReceivedEvent next(Inbox inbox, Connection connection) throws SQLException {
        try (var statement = connection.prepareStatement(NEXT)) {
            statement.setString(1, inbox.consumer());
            statement.setObject(2, handlers.contracts().toArray(String[]::new));
            statement.setBoolean(3, scheduled);
            var row = statement.executeQuery();
            return row.next() ? ReceivedEvent.fromWebhook(row.getBytes(2), RequestHeaders.fromJson(row.getString(1))) : null;
        } catch (SQLException error) {
            throw Hint.add(error, Hint.ofSetup(error.getSQLState(), NEXT));
        }
    }
}
