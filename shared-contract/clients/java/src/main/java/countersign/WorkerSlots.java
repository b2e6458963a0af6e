package countersign;

import static java.util.concurrent.TimeUnit.SECONDS;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLTimeoutException;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Future;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import java.util.stream.Stream;
import org.postgresql.core.BaseConnection;

/**
 * Runs a worker's claimed requests.
 *
 * <p>A DataSource does not reveal its size, and a transaction manager borrows its own connection. So the worker claims
 * only as many requests as it has lately had connections at once, and gives back any request that then gets none.
 * A request whose handler runs outside a transaction needs no connection, and does not count toward that number.
 */
final class WorkerSlots {
    private static final String READ = "SELECT headers, body FROM countersign.read_request(?)";
    /** The time that a cancelled handler has to end, in a transaction and outside one. */
    private static final long GRACE_NANOS = SECONDS.toNanos(1);
    private static final long OUTSIDE_GRACE_NANOS = SECONDS.toNanos(2);

    /** It gets a permit whenever there may be room for another request. */
    final Semaphore freed = new Semaphore(0);

    private final int concurrency;
    private final Inbox inbox;
    private final Handlers handlers;
    private final Worker.Transaction transaction;
    private final WorkerDatabase database;
    private final ExecutorService threads;
    private final WorkerReports reports;

    /** The requests that occupy a slot. Each future completes when its slot is free. */
    private final Map<WorkerRequest, CompletableFuture<Void>> running = new ConcurrentHashMap<>();
    /** The most connections that the pool has lent to this worker at once. */
    private final AtomicInteger connections = new AtomicInteger();
    /** The number of requests that were given back since one was last applied. */
    private final AtomicInteger givenBack = new AtomicInteger();
    private volatile boolean isCancelled;

    WorkerSlots(
            int concurrency, Inbox inbox, Handlers handlers, Worker.Transaction transaction, WorkerDatabase database, ExecutorService threads,
            Consumer<String> warn) {
        this.concurrency = concurrency;
        this.inbox = inbox;
        this.handlers = handlers;
        this.transaction = transaction;
        this.database = database;
        this.threads = threads;
        reports = new WorkerReports(database, warn);
    }

    /** The number of requests that have a connection, or may need one. */
    int transactions() {
        return (int) running.keySet().stream().filter(request -> !request.isOutside).count();
    }

    /** The tokens of the requests whose handlers run outside a transaction. */
    List<UUID> outside() {
        return running.keySet().stream().filter(request -> request.isOutside).map(request -> request.token).toList();
    }

    boolean isEmpty() {
        return running.isEmpty();
    }

    boolean isFull() {
        return running.size() >= concurrency;
    }

    /** The number of requests to claim on this connection, which one of them can then use. */
    int room(Connection connection) throws SQLException {
        var held = Stream.concat(Stream.of(connection.unwrap(BaseConnection.class)), running.keySet().stream().map(WorkerRequest::physical));
        int count = (int) held.filter(Objects::nonNull).distinct().count();
        return Math.min(concurrency - running.size(), connections.accumulateAndGet(count, Math::max) - transactions());
    }

    /** The application may have taken those connections meanwhile. */
    void forgetConnections() {
        connections.set(0);
    }

    /** Completes when the requests that are running now have ended. */
    CompletableFuture<Void> drained() {
        return CompletableFuture.allOf(running.values().toArray(CompletableFuture<?>[]::new));
    }

    /** Cancels the running requests, and any that a claim in flight still adds. */
    void cancel() {
        isCancelled = true;
        running.keySet().forEach(WorkerRequest::cancel);
    }

    /** Ends the retries of outcomes that could not be recorded. */
    void stop() {
        reports.stop();
    }

    void start(WorkerRequest request) {
        running.put(request, new CompletableFuture<>());
        if (isCancelled) {
            request.cancel();
        }

        try {
            threads.execute(() -> occupy(request));
        } catch (Throwable noThread) {
            free(request);
            throw noThread;
        }
    }

    private void occupy(WorkerRequest request) {
        try {
            deliver(request);
        } catch (InterruptedException impossible) {
            throw new IllegalStateException(impossible); // nothing interrupts this thread
        } finally {
            free(request);
        }

        if (request.isAbandoned) {
            database.refillPool();
        }
    }

    private void free(WorkerRequest request) {
        running.remove(request).complete(null);
        freed.release();
    }

    /** Returns at the request's deadline even if the handler does not. */
    private void deliver(WorkerRequest request) throws InterruptedException {
        ReceivedEvent event;
        try {
            List<WorkerRequest.Content> content = request.content != null ? List.of(request.content)
                    : database.call(connection -> WorkerDatabase.query(connection, READ, WorkerRequest.Content::of, request.token));
            if (content.isEmpty()) {
                return; // it was withdrawn
            }
            event = content.getFirst().event();
        } catch (SQLException error) {
            giveBack(request, error);
            return;
        } catch (Throwable error) {
            reports.fail(request, null, error);
            return;
        }

        if (request.isCancelled()) {
            reports.release(request);
        } else if (handlers.runsOutside(event)) {
            deliverOutside(request, event);
        } else {
            deliverInTransaction(request, event);
        }
    }

    private void deliverInTransaction(WorkerRequest request, ReceivedEvent event) throws InterruptedException {
        var ended = new CompletableFuture<Throwable>();
        Future<?> handler = threads.submit(() -> ended.complete(apply(request, event)));

        if (!request.await(ended, request.startNanos(givenBack.get())) && !request.isCancelled() && request.cancelStart()) {
            abandon(request, handler);
            giveBack(request, new SQLTimeoutException("the pool or the database did not answer in time"));
        } else if (request.await(ended, request.nanosLeft())) {
            if (ended.join() instanceof Throwable error) {
                if (request.cancelStart()) {
                    giveBack(request, error);
                } else {
                    reports.fail(request, event, error);
                }
            }
        } else if (request.isCancelled()) {
            request.cancelStart();
            abandon(request, handler);
            Worker.endsWithin(ended, GRACE_NANOS);
            reports.releaseCancelled(request, event);
        } else {
            abandon(request, handler); // serve notices a timeout by itself
            reports.warn("closed the connection of the handler of " + Failure.subject(event) + ", which exceeded the subscription's timeout");
        }
    }

    /** The handler gets a virtual thread, because an interrupt then also ends a blocking call of a socket. */
    private void deliverOutside(WorkerRequest request, ReceivedEvent event) throws InterruptedException {
        request.isOutside = true;
        freed.release();

        var ended = new CompletableFuture<Throwable>();
        Thread handler = Thread.ofVirtual().name("countersign-handler").start(() -> ended.complete(applyOutside(event)));

        boolean isInterrupted = !request.await(ended, request.nanosLeft());
        if (isInterrupted) {
            handler.interrupt();
        }

        if (isInterrupted && !request.isCancelled()) {
            reports.warn("interrupted the handler of " + Failure.subject(event) + ", which exceeded the subscription's timeout");
        } else if (!Worker.endsWithin(ended, OUTSIDE_GRACE_NANOS)) {
            reports.warn("leaves " + Failure.subject(event) + " to be retried once its claim has expired, because its handler ignored the interrupt");
        } else if (!(ended.join() instanceof Throwable error)) {
            reports.complete(request, event);
        } else if (isInterrupted && Failure.decisionIn(error) == null) {
            reports.releaseCancelled(request, event);
        } else {
            reports.fail(request, event, error);
        }
    }

    /** Returns the error, or null. */
    private Throwable applyOutside(ReceivedEvent event) {
        try {
            inbox.dispatchOutside(event, handlers);
            return null;
        } catch (Throwable error) {
            return error;
        }
    }

    /** Returns the error, or null. A future would wrap it, and so read its message. */
    private Throwable apply(WorkerRequest request, ReceivedEvent event) {
        try {
            transaction.run(request, event);
            givenBack.set(0);
            return null;
        } catch (Throwable error) {
            if (request.isAbandoned) {
                database.refillPool(); // either thread may be the one that returns the connection
            }
            return error;
        }
    }

    private static void abandon(WorkerRequest request, Future<?> handler) {
        request.abandon();
        handler.cancel(true);
    }

    /** Offers a request again, at no cost to its event. The slot then pauses, because the cause may last. */
    private void giveBack(WorkerRequest request, Throwable cause) throws InterruptedException {
        forgetConnections();
        givenBack.incrementAndGet();

        reports.warn("cannot begin a handler's transaction, so its event is offered again: " + new Failure(cause).text());
        reports.release(request);
        Thread.sleep(1000);
    }
}
