package countersign;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.NANOSECONDS;
import static java.util.stream.Collectors.joining;

import java.lang.System.Logger.Level;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import java.util.Objects;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.RejectedExecutionException;
import javax.sql.DataSource;

/** Claims a subscription's requests for its {@link WorkerSlots}. R__05_inbox_workers_claims.sql has the protocol. */
final class Worker {
    private static final System.Logger LOG = System.getLogger("countersign");
    private static final String CLAIM = "SELECT token, seconds, headers, body FROM countersign.take_requests(?, ?, ?, ?::uuid[], ?::uuid)";
    private static final String CHECK = "SELECT countersign.check_worker(?, ?)";

    // All times are in milliseconds.
    private static final long IDLE_AFTER = 1000;
    private static final long FIRST_CHECK = 3000;
    private static final long CHECK_INTERVAL = 60_000;
    private static final long SCHEMA_WAIT = 60_000;
    /** A new schema's contracts are published a moment after it appears. */
    private static final long PUBLICATION_WAIT = 10_000;
    private static final long RENEWAL_INTERVAL = 2000;
    /** The time after the limit of a stop in which the cancelled handlers end, and their claims are given back. */
    private static final long CANCELLATION = 4000;

    /** Commits the request's {@code start}, the event's handler and the request's {@code finish} together. */
    interface Transaction {
        void run(WorkerRequest request, ReceivedEvent event) throws SQLException;
    }

    /** After the worker has listened for an offer, its next claim is due at once. */
    private record Claim(List<WorkerRequest> requests, boolean hasListened) {}

    private final String subscription;
    private final String[] contracts;
    /** Lets serve keep this worker's claims alive while its transactions have all its connections. Null if no claim needs that. */
    private final UUID id;
    private final long stopNanos;
    private final WorkerDatabase database;
    private final WorkerSlots slots;
    private final WorkerWaker waker;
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

    Worker(Inbox inbox, DataSource dataSource, Handlers handlers, int concurrency, Transaction transaction) {
        if (concurrency < 1) {
            throw new IllegalArgumentException("the concurrency is " + concurrency + "; pass 1 or more");
        }

        subscription = Objects.requireNonNull(inbox.consumer(), "the subscription's name");
        unverified = Objects.requireNonNull(handlers, "handlers").isSingle() ? null : handlers;
        contracts = handlers.isSingle() ? new String[] {"*"} : handlers.contracts().toArray(String[]::new);
        id = handlers.hasOutsideHandler() ? UUID.randomUUID() : null;
        stopNanos = NANOSECONDS.convert(inbox.stopLimit());
        database = new WorkerDatabase(Objects.requireNonNull(dataSource, "dataSource"), threads);
        slots = new WorkerSlots(concurrency, inbox, handlers, transaction, database, threads, message -> log(Level.WARNING, message));
        waker = new WorkerWaker(subscription, dataSource);
    }

    /** The calling thread only waits, so that the limit of a stop begins at once, even if the database does not answer. */
    void run() throws SQLException {
        if (Thread.currentThread().isInterrupted()) {
            return;
        }

        var polled = new CompletableFuture<Throwable>();
        Thread poller = Thread.ofPlatform().daemon().name("countersign-claims").start(() -> polled.complete(pollUntilInterrupted()));
        Thread renewer = Thread.ofPlatform().daemon().name("countersign-renewals").unstarted(this::renewUntilInterrupted);
        try {
            if (id != null) {
                renewer.start();
            }
            poller.join();
        } catch (InterruptedException stop) {
            Thread.currentThread().interrupt();
        } finally {
            poller.interrupt();
            waker.stop();
            stop(polled.thenCompose(_ -> slots.drained()));
            renewer.interrupt();
        }

        switch (polled.getNow(null)) {
            case SQLException error -> throw error;
            case RuntimeException error -> throw error;
            case Error error -> throw error;
            case null, default -> { }
        }
    }

    private void stop(CompletableFuture<Void> drained) {
        if (!endsWithin(drained, stopNanos)) {
            slots.cancel();
            endsWithin(drained, MILLISECONDS.toNanos(CANCELLATION));
        }
        slots.stop();
        drained.thenRun(threads::shutdown);
    }

    /** Waits for a future that cannot fail, and ignores interrupts. */
    static boolean endsWithin(CompletableFuture<?> work, long nanos) {
        work.thenApply(_ -> true).completeOnTimeout(false, nanos, NANOSECONDS).join();
        return work.isDone();
    }

    /** Returns the error that no retry can fix, or null. */
    private Throwable pollUntilInterrupted() {
        try {
            while (!Thread.currentThread().isInterrupted()) {
                poll();
            }
            return null;
        } catch (InterruptedException stop) {
            return null;
        } catch (SQLException | RuntimeException | Error error) {
            return error;
        }
    }

    /** A renewal does not wait for the previous one, whose connection may be silent. */
    private void renewUntilInterrupted() {
        try {
            while (true) {
                Thread.sleep(RENEWAL_INTERVAL);
                threads.execute(this::renew);
            }
        } catch (InterruptedException | RejectedExecutionException _) {
            // The worker has stopped.
        }
    }

    private void renew() {
        List<UUID> tokens = slots.outside();
        try {
            if (!tokens.isEmpty()) {
                database.value(CLAIM, subscription, contracts, 0, tokens.stream().map(UUID::toString).collect(joining(",", "{", "}")), id);
            }
        } catch (WorkerDatabase.NoConnection | RejectedExecutionException _) {
            // The worker's own transactions have all the connections, which keeps its claims alive, or it has just stopped.
        } catch (SQLException error) {
            log(Level.WARNING, "cannot renew its claims, and will retry: " + new Failure(error).text());
        }
    }

    private void poll() throws SQLException, InterruptedException {
        boolean hasListened = false;
        try {
            if (!slots.isFull() && check() && !Thread.currentThread().isInterrupted()) {
                Claim claim = slots.isEmpty() ? database.call(this::claimOrWait, WorkerWaker.LONGEST_WAIT) : new Claim(database.call(this::claim), false);
                hasListened = claim.hasListened();
                for (WorkerRequest request : claim.requests()) {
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
        if (slots.freed.tryAcquire(hasListened ? 0 : Math.clamp((now() - activeAt) / 4, 1, 100), MILLISECONDS)) {
            activeAt = now();
        }
        slots.freed.drainPermits();
    }

    private Claim claimOrWait(Connection connection) throws SQLException {
        List<WorkerRequest> requests = claim(connection);
        if (requests.isEmpty() && waker.claimOrWait(connection, this::claim) instanceof List<WorkerRequest> late) {
            return new Claim(late, true);
        }
        return new Claim(requests, false);
    }

    private List<WorkerRequest> claim(Connection connection) throws SQLException {
        int most = slots.room(connection);
        return most <= 0 ? List.of() : WorkerDatabase.query(connection, CLAIM,
                row -> new WorkerRequest(row.getObject(1, UUID.class), row.getDouble(2), WorkerRequest.Content.of(row)),
                subscription, contracts, most, "{}", id);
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
        if (Thread.currentThread().isInterrupted() || error instanceof WorkerDatabase.NoConnection && slots.transactions() > 0) {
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
