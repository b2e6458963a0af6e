package countersign;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLTimeoutException;
import java.util.UUID;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReference;
import org.postgresql.core.BaseConnection;

/** One attempt to deliver an event, which a {@link Worker} has claimed. */
final class WorkerRequest {
    private static final long SECOND = TimeUnit.SECONDS.toNanos(1);

    private enum State { WAITING, STARTED, CANCELLED }

    final UUID token;
    /** Null if it was too large for the claim's result. */
    final byte[] body;
    /** In the time of {@link System#nanoTime}. */
    final long deadline;

    volatile boolean isAbandoned;
    private final AtomicReference<State> state = new AtomicReference<>(State.WAITING);
    private volatile Connection connection;
    private volatile BaseConnection physical;

    WorkerRequest(UUID token, double seconds, byte[] body) {
        this.token = token;
        this.body = body;
        deadline = System.nanoTime() + Math.round(seconds * SECOND);
    }

    /**
     * How long it may wait for a connection that answers. That grows with each request that was just given back, so that
     * a slow database still applies events. A claim without a transaction expires after 15 seconds.
     */
    long startNanos(int givenBack) {
        long left = deadline - System.nanoTime();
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
