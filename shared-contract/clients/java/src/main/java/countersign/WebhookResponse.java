package countersign;

import java.lang.System.Logger.Level;
import java.util.Map;
import java.util.Objects;

/**
 * The response to a subscription's webhook request.
 *
 * @param status 200, 401, 422, 500 or 503
 * @param text plain text, which {@code countersign inbox attempts} shows. It has no message of the application's exceptions,
 *     except the reason of a {@link Reject}.
 */
public record WebhookResponse(int status, String text) {
    private static final System.Logger LOG = System.getLogger("countersign");

    /** Verifies the request, passes its event to the receiver, and logs a failure. */
    static WebhookResponse of(String consumer, String secret, Map<String, ?> headers, byte[] body, Inbox.Receiver receiver) {
        var signature = new WebhookSignature(secret);
        String problem = signature.problem(RequestHeaders.byName(headers), Objects.requireNonNull(body, "expected the raw request body, not null"));
        if (problem != null) {
            LOG.log(Level.WARNING, "the inbox of " + consumer + " refused a request: " + problem);
            return new WebhookResponse(401, problem);
        }

        ReceivedEvent event = null;
        try {
            event = ReceivedEvent.fromWebhook(body, headers);
            receiver.apply(event);
            return new WebhookResponse(200, "ok");
        } catch (Throwable error) {
            if (error instanceof InterruptedException) {
                Thread.currentThread().interrupt();
            }

            var failure = new Failure(error);
            if (failure.decision instanceof RetryLater later) {
                return new WebhookResponse(503, "RetryLater: " + later.getMessage());
            }

            LOG.log(Level.WARNING, "the inbox of " + consumer + " " + failure.logLine(event));
            String text = failure.decision instanceof Reject reject ? "Reject: " + reject.getMessage() : failure.summary();
            return new WebhookResponse(failure.isPermanent ? 422 : 500, text);
        }
    }
}
