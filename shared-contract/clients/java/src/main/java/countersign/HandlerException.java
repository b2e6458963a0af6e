package countersign;

/** A handler outside a transaction threw a checked exception, which is the cause. */
public final class HandlerException extends RuntimeException {
    private static final long serialVersionUID = 1;

    /** The cause's message may quote the payload, so this one does not repeat it. */
    HandlerException(Exception cause) {
        super("the handler threw " + cause.getClass().getName(), cause);
    }

    /** What the handler itself threw. */
    static Throwable unwrap(Throwable error) {
        return error instanceof HandlerException wrapper ? wrapper.getCause() : error;
    }
}
