package countersign;

import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.SQLTimeoutException;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReference;
import org.postgresql.core.BaseConnection;

/** One attempt to deliver an event, which a {@link Worker} has claimed. */
final class WorkerRequest {
    private static final long SECOND = TimeUnit.SECONDS.toNanos(1);

    private enum State { WAITING, STARTED, CANCELLED }

    /** The headers are a JSON object. */
    record Content(String headers, byte[] body) {
        /** Null if the row has none. */
        static Content of(ResultSet row) throws SQLException {
            return row.getBytes("body") instanceof byte[] body ? new Content(row.getString("headers"), body) : null;
        }

        ReceivedEvent event() {
            return ReceivedEvent.fromWebhook(body, RequestHeaders.fromJson(headers));
        }
    }

    final UUID token;
    /** Null if it was too large for the claim's result. */
    final Content content;

    volatile boolean isAbandoned;
    /** Its handler runs outside a transaction, so its claim must be renewed. */
    volatile boolean isOutside;
    /** In the time of {@link System#nanoTime}. */
    private final long deadline;
    private final CompletableFuture<Void> cancelled = new CompletableFuture<>();
    private final AtomicReference<State> state = new AtomicReference<>(State.WAITING);
    private volatile Connection connection;
    private volatile BaseConnection physical;

    WorkerRequest(UUID token, double seconds, Content content) {
        this.token = token;
        this.content = content;
        deadline = System.nanoTime() + Math.round(seconds * SECOND);
    }

    long nanosLeft() {
        return deadline - System.nanoTime();
    }

    /** Ends each {@link #await}, now and later. */
    void cancel() {
        cancelled.complete(null);
    }

    boolean isCancelled() {
        return cancelled.isDone();
    }

    /** Waits until the handler has ended, the time has passed or the request is cancelled. Returns whether the handler has ended. */
    boolean await(CompletableFuture<?> handler, long nanos) {
        Worker.endsWithin(CompletableFuture.anyOf(handler, cancelled), nanos);
        return handler.isDone();
    }

    /**
     * How long it may wait for a connection that answers. That grows with each request that was just given back, so that
     * a slow database still applies events. A claim without a transaction expires after 15 seconds.
     */
    long startNanos(int givenBack) {
        long left = nanosLeft();
        return Math.min(Math.clamp(left / 4, SECOND, 5 * SECOND) * (1 + givenBack), Math.min(left, 10 * SECOND));
    }

    /** Runs first in the handler's transaction, and opens the guard. Returns true, because a request is never a duplicate. */
    boolean start(Connection transaction) throws SQLException {
        connection = transaction;
        Transactions.requireTransaction(transaction, "run");
        physical = transaction.unwrap(BaseConnection.class);

        if (state.get() == State.WAITING) {
            HandlerGuard.open(transaction, "SELECT countersign.start_request('" + token + "');");
        }
        if (!state.compareAndSet(State.WAITING, State.STARTED)) {
            throw new SQLTimeoutException("the request was given back");
        }
        return true;
    }

    /** Runs last in the handler's transaction. It closes the guard, records the event, and returns the transaction's id. */
    long finish(Connection transaction) throws SQLException {
        return HandlerGuard.close(transaction, "SELECT countersign.finish_request('" + token + "')");
    }

    /** Keeps the handler from starting. Returns false if it already has. */
    boolean cancelStart() {
        return state.compareAndExchange(State.WAITING, State.CANCELLED) != State.STARTED;
    }

    /** The driver's connection behind the handler's. It is null until the transaction has begun, and once it is closed. */
    BaseConnection physical() {
        BaseConnection known = physical;
        return known == null || known.getQueryExecutor().isClosed() ? null : known;
    }

    /** Ends the handler's transaction from another thread, and frees its place in the pool. */
    void abandon() {
        isAbandoned = true;
        WorkerDatabase.discard(connection);
    }
}
