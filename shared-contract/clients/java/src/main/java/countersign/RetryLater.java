package countersign;

import java.time.Duration;
import java.util.Objects;

/**
 * Throw it from a handler to get the event again after a delay. Only the event's aggregate waits, and no attempt is used up.
 * A worker's delay is limited to between one second and 30 days. Outside a worker, it is a temporary failure.
 */
public final class RetryLater extends RuntimeException {
    private static final long serialVersionUID = 1;

    private final Duration delay;

    /** Asks for the event again after {@code delay}. */
    public RetryLater(Duration delay) {
        this(delay, null);
    }

    /** The cause does not make the failure permanent, whatever it is. */
    public RetryLater(Duration delay, Throwable cause) {
        super("the handler asked for a retry in " + Objects.requireNonNull(delay, "delay").toSeconds() + " seconds", cause);
        this.delay = delay;
    }

    /** The delay that the handler asked for. */
    public Duration delay() {
        return delay;
    }
}
