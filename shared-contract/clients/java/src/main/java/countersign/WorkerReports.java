package countersign;

import java.sql.SQLException;
import java.time.Duration;
import java.util.function.BooleanSupplier;
import java.util.function.Consumer;

/** Tells the database and the log how a worker's requests have ended. */
final class WorkerReports {
    private static final String COMPLETE = "SELECT countersign.complete_request(?)";
    private static final String POSTPONE = "SELECT countersign.postpone_request(?, ?)";
    private static final String REJECT = "SELECT countersign.reject_request(?, ?)";
    private static final String RELEASE = "SELECT countersign.release_request(?)";
    private static final String REPORT = "SELECT countersign.report_failure(?, ?, ?, ?)";
    private static final String WITHDRAWN = "CS022";
    private static final Duration COMPLETION_RETRY = Duration.ofMillis(250);

    private final WorkerDatabase database;
    private final Consumer<String> warn;

    WorkerReports(WorkerDatabase database, Consumer<String> warn) {
        this.database = database;
        this.warn = warn;
    }

    void warn(String message) {
        warn.accept(message);
    }

    /** Records the success of a handler outside a transaction. It retries, so that a short outage does not run the handler again. */
    void complete(WorkerRequest request, ReceivedEvent event, BooleanSupplier hasStopped) throws InterruptedException {
        while (true) {
            try {
                database.value(COMPLETE, request.token);
                return;
            } catch (SQLException error) {
                if (WITHDRAWN.equals(error.getSQLState()) || request.nanosLeft() <= 0 || hasStopped.getAsBoolean()) {
                    warn("cannot record the success of " + Failure.subject(event) + ", so it may run again: " + new Failure(error).text());
                    return;
                }
            }
            Thread.sleep(COMPLETION_RETRY);
        }
    }

    /** The application's messages may quote the payload, so they are stored and not logged. The event is null if it is unreadable. */
    void fail(WorkerRequest request, ReceivedEvent event, Throwable error) {
        var failure = new Failure(error);
        if (failure.decision instanceof RetryLater later) {
            report(POSTPONE, request.token, later.delay().toSeconds() + later.delay().toNanosPart() / 1e9);
            return;
        }

        warn(failure.logLine(event));
        if (failure.decision instanceof Reject) {
            report(REJECT, request.token, failure.text());
        } else {
            report(REPORT, request.token, failure.isPermanent, failure.text(), failure.sqlState);
        }
    }

    /** Offers a request again, at no cost to its event. */
    void release(WorkerRequest request) {
        report(RELEASE, request.token);
    }

    /** {@link #release} for a handler that a stopping worker has cancelled. */
    void releaseCancelled(WorkerRequest request, ReceivedEvent event) {
        warn("gives back " + Failure.subject(event) + ", because its handler did not end within the limit of the stop");
        release(request);
    }

    private void report(String sql, Object... values) {
        try {
            database.value(sql, values);
        } catch (SQLException error) {
            warn("cannot record an attempt's outcome, so its event is retried once the claim has expired: " + new Failure(error).text());
        }
    }
}
