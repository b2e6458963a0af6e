package countersign;

import java.sql.SQLException;
import java.time.Duration;
import java.util.function.Consumer;

/** Tells the database and the log how a worker's requests have ended. */
final class WorkerReports {
    private static final String COMPLETE = "SELECT countersign.complete_request(?)";
    private static final String POSTPONE = "SELECT countersign.postpone_request(?, ?)";
    private static final String REJECT = "SELECT countersign.reject_request(?, ?)";
    private static final String RELEASE = "SELECT countersign.release_request(?)";
    private static final String REPORT = "SELECT countersign.report_failure(?, ?, ?, ?)";
    private static final String WITHDRAWN = "CS022";
    private static final Duration RECORDING_RETRY = Duration.ofMillis(250);

    private final WorkerDatabase database;
    private final Consumer<String> warn;
    private volatile boolean hasStopped;

    WorkerReports(WorkerDatabase database, Consumer<String> warn) {
        this.database = database;
        this.warn = warn;
    }

    void warn(String message) {
        warn.accept(message);
    }

    /** Ends the retries of outcomes that could not be recorded. */
    void stop() {
        hasStopped = true;
    }

    /** Records the success of a handler outside a transaction. */
    void complete(WorkerRequest request, ReceivedEvent event) throws InterruptedException {
        try {
            record(request, COMPLETE, request.token);
        } catch (SQLException error) {
            warn("cannot record the success of " + Failure.subject(event) + ", so it may run again: " + new Failure(error).text());
        }
    }

    /** The application's messages may quote the payload, so they are stored and not logged. The event is null if it is unreadable. */
    void fail(WorkerRequest request, ReceivedEvent event, Throwable error) throws InterruptedException {
        var failure = new Failure(error);
        if (failure.decision instanceof RetryLater later) {
            report(request, POSTPONE, request.token, later.delay().toSeconds() + later.delay().toNanosPart() / 1e9);
            return;
        }

        warn(failure.logLine(event));
        if (failure.decision instanceof Reject) {
            report(request, REJECT, request.token, failure.text());
        } else {
            report(request, REPORT, request.token, failure.isPermanent, failure.text(), failure.sqlState);
        }
    }

    /** Offers a request again, at no cost to its event. */
    void release(WorkerRequest request) throws InterruptedException {
        report(request, RELEASE, request.token);
    }

    /** {@link #release} for a handler that a stopping worker has cancelled. */
    void releaseCancelled(WorkerRequest request, ReceivedEvent event) throws InterruptedException {
        warn("gives back " + Failure.subject(event) + ", because its handler did not end within the limit of the stop");
        release(request);
    }

    private void report(WorkerRequest request, String sql, Object... values) throws InterruptedException {
        try {
            record(request, sql, values);
        } catch (SQLException error) {
            warn("cannot record an attempt's outcome, so its event is retried once the claim has expired: " + new Failure(error).text());
        }
    }

    /** After a handler outside a transaction it retries, so that a short outage does not run the handler again. */
    private void record(WorkerRequest request, String sql, Object... values) throws SQLException, InterruptedException {
        while (true) {
            try {
                database.value(sql, values);
                return;
            } catch (SQLException error) {
                if (!request.isOutside || WITHDRAWN.equals(error.getSQLState()) || request.nanosLeft() <= 0 || hasStopped) {
                    throw error;
                }
            }
            Thread.sleep(RECORDING_RETRY);
        }
    }
}
