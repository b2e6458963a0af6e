package countersign;

import static java.util.concurrent.TimeUnit.NANOSECONDS;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLTimeoutException;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Future;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import java.util.stream.Stream;
import org.postgresql.core.BaseConnection;

/**
 * Runs a worker's claimed requests, and reports their failures.
 *
 * <p>A DataSource does not reveal its size, and a transaction manager borrows its own connection. So the worker claims
 * only as many requests as it has lately had connections at once, and gives back any request that then gets none.
 */
final class WorkerSlots {
    private static final String READ = "SELECT body FROM countersign.read_request(?)";
    private static final String RELEASE = "SELECT countersign.release_request(?)";
    private static final String REPORT = "SELECT countersign.report_failure(?, ?, ?, ?)";

    /** It gets a permit whenever a slot becomes free. */
    final Semaphore freed = new Semaphore(0);

    private final int concurrency;
    private final Worker.Transaction transaction;
    private final WorkerDatabase database;
    private final ExecutorService threads;
    private final Consumer<String> warn;

    /** The requests that occupy a slot. Each future completes when its slot is free. */
    private final Map<WorkerRequest, CompletableFuture<Void>> running = new ConcurrentHashMap<>();
    /** The most connections that the pool has lent to this worker at once. */
    private final AtomicInteger connections = new AtomicInteger();
    /** The number of requests that were given back since one was last applied. */
    private final AtomicInteger givenBack = new AtomicInteger();

    WorkerSlots(int concurrency, Worker.Transaction transaction, WorkerDatabase database, ExecutorService threads, Consumer<String> warn) {
        this.concurrency = concurrency;
        this.transaction = transaction;
        this.database = database;
        this.threads = threads;
        this.warn = warn;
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
        return Math.min(concurrency, connections.accumulateAndGet(count, Math::max)) - running.size();
    }

    /** The application may have taken those connections meanwhile. */
    void forgetConnections() {
        connections.set(0);
    }

    void awaitAll() {
        running.values().forEach(CompletableFuture::join);
    }

    void start(WorkerRequest request) {
        running.put(request, new CompletableFuture<>());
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
        } catch (InterruptedException | ExecutionException impossible) {
            throw new IllegalStateException(impossible); // nothing interrupts this thread, and apply returns its error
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
    private void deliver(WorkerRequest request) throws InterruptedException, ExecutionException {
        ReceivedEvent event;
        try {
            byte[] body = request.body == null ? (byte[]) database.value(READ, request.token) : request.body;
            if (body == null) {
                return; // it was withdrawn
            }
            event = ReceivedEvent.fromWebhook(body);
        } catch (SQLException error) {
            giveBack(request, error);
            return;
        } catch (Throwable error) {
            fail(request, "an event", error);
            return;
        }

        Future<Throwable> handler = threads.submit(() -> apply(request, event));
        if (!endsWithin(handler, request.startNanos(givenBack.get())) && request.cancelStart()) {
            abandon(request, handler);
            giveBack(request, new SQLTimeoutException("the pool or the database did not answer in time"));
        } else if (!endsWithin(handler, request.deadline - System.nanoTime())) {
            abandon(request, handler); // serve notices a timeout by itself
            warn.accept("closed the connection of a handler that exceeded the subscription's timeout");
        } else if (handler.get() instanceof Throwable error) {
            if (request.cancelStart()) {
                giveBack(request, error);
            } else {
                fail(request, event.toString(), error);
            }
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

    private static boolean endsWithin(Future<?> task, long nanos) throws InterruptedException, ExecutionException {
        try {
            task.get(nanos, NANOSECONDS);
            return true;
        } catch (TimeoutException _) {
            return false;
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

        warn.accept("cannot begin a handler's transaction, so its event is offered again: " + new Failure(cause).text());
        report(RELEASE, request.token);
        Thread.sleep(1000);
    }

    /** A message may quote the payload, so it is stored and not logged. */
    private void fail(WorkerRequest request, String subject, Throwable error) {
        var failure = new Failure(error);
        warn.accept("failed " + (failure.isPermanent ? "permanently" : "temporarily") + " to apply " + subject + ": " + failure.trace());
        report(REPORT, request.token, failure.isPermanent, failure.text(), failure.sqlState);
    }

    private void report(String sql, Object... values) {
        try {
            database.value(sql, values);
        } catch (SQLException error) {
            warn.accept("cannot record an attempt's outcome, so its event is retried once the claim has expired: " + new Failure(error).text());
        }
    }
}
