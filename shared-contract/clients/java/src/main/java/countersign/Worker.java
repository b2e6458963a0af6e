package countersign;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.lang.System.Logger.Level;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import java.util.Objects;
import java.util.UUID;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import javax.sql.DataSource;

/** Claims a subscription's requests for its {@link WorkerSlots}. R__05_inbox_workers_claims.sql has the protocol. */
final class Worker {
    private static final System.Logger LOG = System.getLogger("countersign");
    private static final String CLAIM = "SELECT token, seconds, body FROM countersign.take_requests(?, ?, ?)";
    private static final String CHECK = "SELECT countersign.check_worker(?, ?)";

    // All times are in milliseconds.
    private static final long IDLE_AFTER = 1000;
    private static final long FIRST_CHECK = 3000;
    private static final long CHECK_INTERVAL = 60_000;
    private static final long SCHEMA_WAIT = 60_000;
    /** A new schema's contracts are published a moment after it appears. */
    private static final long PUBLICATION_WAIT = 10_000;

    /** Commits the request's {@code start}, the event's handler and the request's {@code finish} together. */
    interface Transaction {
        void run(WorkerRequest request, ReceivedEvent event) throws SQLException;
    }

    private final String subscription;
    private final String[] contracts;
    private final WorkerDatabase database;
    private final WorkerSlots slots;
    private final ExecutorService threads = Executors.newCachedThreadPool(task -> {
        var thread = new Thread(task, "countersign-worker");
        thread.setDaemon(true); // a handler that hangs must not keep the process alive
        return thread;
    });
    private final long startNanos = System.nanoTime();

    /** Their models are checked before the first claim. It is null for a single handler, and after the check. */
    private Handlers unverified;
    private long activeAt;
    private long backoff;
    private long checkAt = FIRST_CHECK;
    /** These two are zero unless the schema was missing. */
    private long schemaDeadline;
    private long publishedBy;

    /** {@code handlers} is null if one handler takes every contract. */
    Worker(String subscription, DataSource dataSource, Handlers handlers, int concurrency, Transaction transaction) {
        if (concurrency < 1) {
            throw new IllegalArgumentException("the concurrency is " + concurrency + "; pass 1 or more");
        }

        this.subscription = Objects.requireNonNull(subscription, "the subscription's name");
        contracts = handlers == null ? new String[] {"*"} : handlers.contracts().toArray(String[]::new);
        unverified = handlers;
        database = new WorkerDatabase(Objects.requireNonNull(dataSource, "dataSource"), threads);
        slots = new WorkerSlots(concurrency, transaction, database, threads, message -> log(Level.WARNING, message));
    }

    void run() throws SQLException {
        try {
            while (!Thread.currentThread().isInterrupted()) {
                poll();
            }
        } catch (InterruptedException stop) {
            Thread.currentThread().interrupt();
        } finally {
            slots.awaitAll();
            threads.shutdown();
        }
    }

    private void poll() throws SQLException, InterruptedException {
        try {
            if (!slots.isFull() && check() && !Thread.currentThread().isInterrupted()) {
                for (WorkerRequest request : database.call(this::claim)) {
                    slots.start(request);
                    activeAt = now();
                }
            }
            backoff = schemaDeadline = 0;
        } catch (HandlerMismatch mismatch) {
            throw mismatch;
        } catch (SQLException | RuntimeException | Error error) {
            Thread.sleep(pauseAfter(error));
            return;
        }

        if (isIdle()) {
            slots.forgetConnections();
        }
        if (slots.freed.tryAcquire(Math.clamp((now() - activeAt) / 4, 1, 100), MILLISECONDS)) {
            activeAt = now();
        }
        slots.freed.drainPermits();
    }

    private List<WorkerRequest> claim(Connection connection) throws SQLException {
        int most = slots.room(connection);
        return most <= 0 ? List.of() : WorkerDatabase.query(connection, CLAIM,
                row -> new WorkerRequest(row.getObject(1, UUID.class), row.getDouble(2), row.getBytes(3)), subscription, contracts, most);
    }

    /** From time to time, logs the names that serve does not know. Returns true once the handlers are verified. */
    private boolean check() throws SQLException {
        boolean isDue = now() > checkAt && (checkAt == FIRST_CHECK || isIdle());
        if (!isDue && unverified == null) {
            return true;
        }

        Object problem;
        try {
            problem = database.value(CHECK, subscription, contracts);
        } catch (SQLException error) {
            if (lacksSchema(error.getSQLState())) {
                verifyHandlers(); // a model that no schema could fit is refused without waiting for one
            }
            throw error;
        }

        if (isDue) {
            checkAt = now() + CHECK_INTERVAL;
            if (problem != null) {
                log(Level.ERROR, "is waiting, because " + problem);
            }
        }
        if (problem == null || now() >= publishedBy) {
            verifyHandlers();
            unverified = null;
        }
        return unverified == null;
    }

    private void verifyHandlers() throws SQLException {
        if (unverified instanceof Handlers handlers) {
            database.call(connection -> {
                HandlerCheck.runForWorker(handlers, connection);
                return null;
            });
        }
    }

    /** Returns the time until the next poll, or throws if no retry can fix the error. */
    private long pauseAfter(Throwable error) throws SQLException {
        var failure = new Failure(error);
        String hint = Hint.ofSetup(failure.sqlState, CLAIM);
        if (lacksSchema(failure.sqlState)) {
            schemaDeadline = schemaDeadline == 0 ? now() + SCHEMA_WAIT : schemaDeadline;
            publishedBy = now() + PUBLICATION_WAIT;
            if (now() < schemaDeadline) {
                log(Level.WARNING, "waits up to " + Math.ceilDiv(schemaDeadline - now(), 1000) + " more seconds for the schema: " + hint);
                return 1000;
            }
        }
        if (hint != null) {
            throw new SQLException("the worker cannot claim requests: " + hint, failure.sqlState, error);
        }

        // The worker's own handlers may have all the connections.
        if (Thread.currentThread().isInterrupted() || error instanceof WorkerDatabase.NoConnection && !slots.isEmpty()) {
            return 0;
        }
        log(Level.WARNING, "cannot claim requests, and will retry: " + failure.text());
        backoff = Math.min(2 * backoff + 100, 2000);
        return backoff;
    }

    private static boolean lacksSchema(String state) {
        return "3F000".equals(state) || "42883".equals(state);
    }

    private boolean isIdle() {
        return now() - activeAt > IDLE_AFTER;
    }

    private long now() {
        return (System.nanoTime() - startNanos) / 1_000_000;
    }

    private void log(Level level, String message) {
        LOG.log(level, "the worker of " + subscription + " " + message);
    }
}
