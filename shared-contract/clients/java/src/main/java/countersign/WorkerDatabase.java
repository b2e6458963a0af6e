package countersign;

import static java.util.concurrent.TimeUnit.NANOSECONDS;

import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.SQLTimeoutException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Future;
import java.util.concurrent.TimeoutException;
import javax.sql.DataSource;

/** A worker's own statements. Each runs on another thread, so that its deadline holds whatever the pool or the driver does. */
final class WorkerDatabase {
    private static final Duration LIMIT = Duration.ofSeconds(10);
    /** After one silent connection, the pool probably has more. For a while, each costs only this limit. */
    private static final Duration SHORT_LIMIT = Duration.ofSeconds(2);
    private static final Duration SHORT_PERIOD = Duration.ofSeconds(30);

    private final DataSource dataSource;
    private final ExecutorService threads;
    private volatile long shortUntil = System.nanoTime();

    /** The pool lent no connection in time. */
    static final class NoConnection extends SQLTimeoutException {
        NoConnection(Duration limit) {
            super("the pool lent no connection within " + limit.toSeconds() + " seconds");
        }
    }

    interface Row<T> {
        T read(ResultSet row) throws SQLException;
    }

    /** A future would wrap the error, and so read its message. */
    private record Outcome<T>(T value, Throwable error) {
        T get() throws SQLException {
            return switch (error) {
                case null -> value;
                case HandlerMismatch mismatch -> throw mismatch;
                case SQLException sql -> throw sql;
                default -> throw new SQLException("the pool or the driver failed", error);
            };
        }
    }

    WorkerDatabase(DataSource dataSource, ExecutorService threads) {
        this.dataSource = dataSource;
        this.threads = threads;
    }

    /** Runs on a connection in auto-commit mode. An interrupt ends only the wait for the pool, so that no claim is lost. */
    <T> T call(Transactions.Work<T> work) throws SQLException {
        return call(work, Duration.ZERO);
    }

    /** {@link #call(Transactions.Work)} for work that may spend this much longer waiting on purpose. */
    <T> T call(Transactions.Work<T> work, Duration wait) throws SQLException {
        Duration limit = System.nanoTime() - shortUntil < 0 ? SHORT_LIMIT : LIMIT;
        var lent = new CompletableFuture<Connection>();
        var ended = new CompletableFuture<Outcome<T>>();
        Future<?> task = threads.submit(() -> {
            ended.complete(borrowAndRun(work, lent));
            lent.complete(null);
        });

        try {
            lent.get(limit.toNanos(), NANOSECONDS);
        } catch (InterruptedException | TimeoutException | ExecutionException cause) {
            if (cause instanceof InterruptedException) {
                Thread.currentThread().interrupt();
            }
            if (lent.complete(null)) {
                task.cancel(true);
                throw new NoConnection(limit);
            }
        }

        Outcome<T> outcome = ended.completeOnTimeout(null, limit.plus(wait).toNanos(), NANOSECONDS).join();
        if (outcome != null) {
            return outcome.get();
        }

        if (limit == LIMIT) {
            shortUntil = System.nanoTime() + SHORT_PERIOD.toNanos();
        }
        threads.execute(() -> discard(lent.join()));
        throw new SQLTimeoutException("the database did not answer within " + limit.toSeconds() + " seconds, so the connection was closed");
    }

    private <T> Outcome<T> borrowAndRun(Transactions.Work<T> work, CompletableFuture<Connection> lent) {
        Outcome<T> success = null;
        try (Connection connection = dataSource.getConnection()) {
            if (!lent.complete(connection)) {
                return null; // the caller has given up
            }

            boolean autoCommit = connection.getAutoCommit();
            Transactions.Cleanup restore = () -> connection.setAutoCommit(autoCommit);
            try (restore) {
                connection.setAutoCommit(true);
                success = new Outcome<>(work.run(connection), null);
            }
            return success;
        } catch (Throwable error) {
            return success == null ? new Outcome<>(null, error) : success;
        }
    }

    /** Returns the query's first value, or null if it has no row. */
    Object value(String sql, Object... values) throws SQLException {
        List<Object> rows = call(connection -> query(connection, sql, row -> row.getObject(1), values));
        return rows.isEmpty() ? null : rows.getFirst();
    }

    /** Runs at READ COMMITTED. The commit is sent with the query, so a frozen process cannot stop between them. */
    static <T> List<T> query(Connection connection, String sql, Row<T> reader, Object... values) throws SQLException {
        List<T> found = new ArrayList<>();
        try (var statement = connection.prepareStatement("BEGIN ISOLATION LEVEL READ COMMITTED; " + sql + "; COMMIT")) {
            for (int i = 0; i < values.length; i++) {
                statement.setObject(i + 1, values[i]);
            }
            statement.execute();
            statement.getMoreResults();

            for (var rows = statement.getResultSet(); rows.next();) {
                found.add(reader.read(rows));
            }
            return found;
        } catch (Throwable error) {
            // In auto-commit mode, a pool does not expect a transaction.
            try (var rollback = connection.createStatement()) {
                rollback.execute("ROLLBACK");
            } catch (SQLException | RuntimeException _) {
                discard(connection);
            }
            throw error;
        }
    }

    /** Closes a connection that another thread may be using, and frees its place in the pool. It may be null. */
    static void discard(Connection connection) {
        try (connection) {
            if (connection != null && !connection.isClosed()) {
                connection.abort(Runnable::run);
            }
        } catch (SQLException | RuntimeException expected) {
            // The pool cannot reset the connection, and therefore discards it.
        }
    }

    /**
     * Makes the pool replace a discarded connection. HikariCP with {@code minimumIdle=0} does so only for a new borrower, and
     * not for one that is already waiting.
     */
    void refillPool() {
        Thread.interrupted(); // a pool may refuse an interrupted thread
        try {
            dataSource.getConnection().close();
        } catch (SQLException | RuntimeException _) {
            // The next claim reports a pool that fails.
        }
    }
}
