package countersign;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.stream.Collectors.joining;

import java.lang.System.Logger.Level;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.Semaphore;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.postgresql.PGConnection;

/** Claims a subscription's requests and runs their handlers. R__05_inbox_workers.sql describes the protocol. */
final class Worker {
    private static final System.Logger LOG = System.getLogger("countersign");
    private static final String CLAIM = "SELECT token, seconds, body FROM countersign.claim_requests(?, ?, ?)";
    private static final String FAIL = "SELECT countersign.fail_request(?, ?, ?)";
    /** A claim on a connection to a database that has vanished would otherwise never end. */
    private static final int NETWORK_TIMEOUT_MILLIS = 10_000;

    /** Commits the request's {@code start}, the event's handler and the request's {@code finish} together. */
    interface Transaction {
        void run(WorkerRequest request, ReceivedEvent event) throws SQLException;
    }

    private final String subscription;
    private final DataSource dataSource;
    private final String[] contracts;
    private final int concurrency;
    private final Transaction transaction;

    /** The requests that occupy a slot. Each future completes when its slot is free. */
    private final Map<WorkerRequest, CompletableFuture<Void>> running = new ConcurrentHashMap<>();
    private final Semaphore wakeUp = new Semaphore(0);
    private final ExecutorService threads = Executors.newCachedThreadPool(task -> {
        var thread = new Thread(task, "countersign-worker");
        thread.setDaemon(true); // a handler that hangs must not keep the process alive
        return thread;
    });
    /** The most connections that the pool has lent to this worker at once. */
    private long connections;
    /** Their models are checked before the first claim. It is null for a single handler, and after the check. */
    private Handlers unverified;

    /** {@code handlers} is null if one handler takes every contract. */
    Worker(String subscription, DataSource dataSource, Handlers handlers, int concurrency, Transaction transaction) {
        if (concurrency < 1) {
            throw new IllegalArgumentException("the concurrency is " + concurrency + "; pass 1 or more");
        }

        this.subscription = Objects.requireNonNull(subscription, "the subscription's name");
        this.dataSource = Objects.requireNonNull(dataSource, "dataSource");
        this.contracts = handlers == null ? new String[] {"*"} : handlers.contracts().toArray(String[]::new);
        this.unverified = handlers;
        this.concurrency = concurrency;
        this.transaction = transaction;
    }

    void run() throws SQLException {
        try {
            poll();
        } catch (InterruptedException stop) {
            Thread.currentThread().interrupt();
        } finally {
            running.values().forEach(CompletableFuture::join);
            threads.shutdown();
        }
    }

    private void poll() throws SQLException, InterruptedException {
        long lastActivity = System.nanoTime();
        long backoffMillis = 0;
        while (!Thread.currentThread().isInterrupted()) {
            List<WorkerRequest> claimed;
            try {
                claimed = running.size() < concurrency ? inAutoCommit(this::claim) : List.of();
                backoffMillis = 0;
            } catch (HandlerMismatch mismatch) {
                throw mismatch;
            } catch (SQLException | RuntimeException error) {
                backoffMillis = Math.min(2 * backoffMillis + 100, 2000);
                awaitRetry(error, backoffMillis);
                continue;
            }
            claimed.forEach(this::start);

            long idleMillis = claimed.isEmpty() ? (System.nanoTime() - lastActivity) / 1_000_000 : 0;
            if (wakeUp.tryAcquire(Math.clamp(idleMillis / 4, 1, 100), MILLISECONDS) || !claimed.isEmpty()) {
                lastActivity = System.nanoTime();
            }
            wakeUp.drainPermits();
        }
    }

    /** Throws instead if the database is not set up for workers. */
    private void awaitRetry(Exception error, long millis) throws SQLException, InterruptedException {
        String hint = Hint.ofSetup(Inbox.sqlState(error), CLAIM);
        if (hint != null) {
            throw new SQLException("the worker cannot claim requests: " + hint, Inbox.sqlState(error), error);
        }

        if (!Thread.currentThread().isInterrupted()) {
            warn("cannot claim requests, and will retry: " + error);
        }
        Thread.sleep(millis);
    }

    private List<WorkerRequest> claim(Connection connection) throws SQLException {
        if (unverified != null) {
            HandlerCheck.runForWorker(unverified, connection);
            unverified = null;
        }

        // A request that waited for a connection would use up its time limit, and a DataSource does not reveal its size.
        var held = Stream.concat(Stream.of(connection.unwrap(PGConnection.class)), running.keySet().stream().map(open -> open.physical));
        connections = Math.max(connections, held.filter(Objects::nonNull).distinct().count());
        int most = (int) Math.min(concurrency, connections) - running.size();
        if (most <= 0 || Thread.currentThread().isInterrupted()) {
            return List.of();
        }

        try (var statement = connection.prepareStatement(CLAIM)) {
            statement.setString(1, subscription);
            statement.setArray(2, connection.createArrayOf("text", contracts));
            statement.setInt(3, most);

            List<WorkerRequest> claimed = new ArrayList<>();
            for (var rows = statement.executeQuery(); rows.next();) {
                var timeLimit = Duration.ofMillis(Math.round(rows.getDouble(2) * 1000));
                claimed.add(new WorkerRequest(rows.getObject(1, UUID.class), timeLimit, rows.getBytes(3)));
            }
            return claimed;
        }
    }

    /** Runs a request's handler, and frees its slot when that returns or at the deadline. */
    private void start(WorkerRequest request) {
        var freed = new CompletableFuture<Void>();
        var returned = new CompletableFuture<Void>();
        running.put(request, freed);
        Future<?> handler = threads.submit(() -> {
            apply(request);
            returned.complete(null);
        });

        returned.orTimeout(request.timeLimit.toMillis(), MILLISECONDS).whenCompleteAsync((none, timeout) -> {
            try {
                if (timeout != null) {
                    request.abandon();
                    handler.cancel(true);
                    warn("closed the connection of a handler that exceeded the subscription's timeout");
                }
            } finally {
                running.remove(request);
                freed.complete(null);
                wakeUp.release();
            }
            if (timeout != null) {
                refillPool();
            }
        }, threads);
    }

    /**
     * Makes the pool replace an abandoned connection. HikariCP with {@code minimumIdle=0} does so only for a new borrower, and
     * not for one that is already waiting. The deadline's thread and the handler's both call it, because either may be the
     * one that returns the connection.
     */
    private void refillPool() {
        Thread.interrupted(); // a pool may refuse an interrupted thread
        try {
            dataSource.getConnection().close();
        } catch (SQLException | RuntimeException _) {
            // The next claim reports a pool that fails.
        }
    }

    private void apply(WorkerRequest request) {
        ReceivedEvent event = null;
        try {
            event = ReceivedEvent.fromWebhook(request.body);
            transaction.run(request, event);
        } catch (Throwable error) {
            if (request.isAbandoned) { // serve notices a timeout by itself
                refillPool();
            } else {
                fail(request, event, error);
            }
        }
    }

    /** The error's text may quote the payload, so it is stored and not logged. */
    private void fail(WorkerRequest request, ReceivedEvent event, Throwable error) {
        boolean isPermanent = Inbox.isPermanentFailure(error);
        String state = Inbox.sqlState(error);
        String frames = Stream.of(error.getStackTrace()).map(frame -> "\n\tat " + frame).collect(joining());
        warn("failed " + (isPermanent ? "permanently" : "temporarily") + " to apply " + Objects.toString(event, "an event")
                + ": " + error.getClass().getName() + (state == null ? "" : ", SQLSTATE " + state) + frames);

        Thread.interrupted(); // a pool may refuse a thread that the handler has left interrupted
        try {
            String text = error.toString().replace('\0', '\uFFFD');
            inAutoCommit(connection -> Transactions.query(connection, FAIL, request.token, isPermanent, text));
        } catch (SQLException | RuntimeException unrecorded) {
            warn("cannot record that failure, so the attempt will time out: " + unrecorded);
        }
    }

    private <T> T inAutoCommit(Transactions.Work<T> work) throws SQLException {
        try (Connection connection = dataSource.getConnection()) {
            boolean autoCommit = connection.getAutoCommit();
            int timeout = connection.getNetworkTimeout();
            Transactions.Cleanup restore = () -> {
                connection.setNetworkTimeout(Runnable::run, timeout);
                connection.setAutoCommit(autoCommit);
            };

            try (restore) {
                connection.setNetworkTimeout(Runnable::run, NETWORK_TIMEOUT_MILLIS);
                connection.setAutoCommit(true);
                return work.run(connection);
            }
        }
    }

    private void warn(String message) {
        LOG.log(Level.WARNING, "the worker of " + subscription + " " + message);
    }
}
