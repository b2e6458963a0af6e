package countersign;

/** No handler takes the event's contract or version. Retry the event, because a deploy can add the handler. */
public final class MissingHandlerException extends RuntimeException {
    private static final long serialVersionUID = 1;

    MissingHandlerException(String message) {
        super(message);
    }
}
