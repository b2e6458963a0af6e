package countersign;

import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.UUID;
import org.postgresql.PGConnection;

/** One attempt to deliver an event, which a {@link Worker} has claimed. */
final class WorkerRequest {
    final UUID token;
    final Duration timeLimit;
    final byte[] body;

    /** The driver's connection behind the handler's. It is null until the transaction has begun. */
    volatile PGConnection physical;
    volatile boolean isAbandoned;
    private volatile Connection connection;

    WorkerRequest(UUID token, Duration timeLimit, byte[] body) {
        this.token = token;
        this.timeLimit = timeLimit;
        this.body = body;
    }

    /** Runs first in the handler's transaction, and opens the guard. Returns true, because a request is never a duplicate. */
    boolean start(Connection transaction) throws SQLException {
        connection = transaction;
        Transactions.requireTransaction(transaction, "run");
        physical = transaction.unwrap(PGConnection.class);

        HandlerGuard.open(transaction, "SELECT countersign.start_request('" + token + "');");
        return true;
    }

    /** Runs last in the handler's transaction. It closes the guard, records the event, and returns the transaction's id. */
    long finish(Connection transaction) throws SQLException {
        return HandlerGuard.close(transaction, "SELECT countersign.finish_request('" + token + "')");
    }

    /** Ends the handler's transaction from another thread, and frees its place in the pool. */
    void abandon() {
        isAbandoned = true;
        try (Connection lent = connection) {
            if (lent != null && !lent.isClosed()) {
                lent.abort(Runnable::run);
            }
        } catch (SQLException expected) {
            // The pool cannot reset the connection, and therefore discards it.
        }
    }
}
