package countersign;

/**
 * Throw it from a handler to give up on the event. A worker's event is held or dead-lettered after this run. Outside a
 * worker, it is a permanent failure.
 */
public final class Reject extends RuntimeException {
    private static final long serialVersionUID = 1;

    /** The reason is stored for an operator, and never logged. */
    public Reject(String reason) {
        super(reason);
    }

    /** {@link #Reject(String)} with a cause. */
    public Reject(String reason, Throwable cause) {
        super(reason, cause);
    }
}
