package countersign;

/** The event cannot be applied, and retrying will not help. Set it aside for an operator. */
public abstract sealed class InboxException extends RuntimeException {
    private static final long serialVersionUID = 1;

    private InboxException(String message) {
        super(message);
    }

    /** The record or request body is not an event in a known wire format. */
    public static sealed class MalformedEvent extends InboxException {
        private static final long serialVersionUID = 1;

        MalformedEvent(String message) {
            super(message);
        }
    }

    /** The payload does not fit the model of its event type. */
    public static final class InvalidPayload extends MalformedEvent {
        private static final long serialVersionUID = 1;

        InvalidPayload(Event event, Class<?> model, String finding) {
            super("event " + event.id() + " of " + event.contract() + " v" + event.version() + " does not fit "
                    + model.getSimpleName() + ": " + finding + "; correct the model or the producer, and retry the event");
        }
    }

    /** The event id was already received with different content. */
    public static final class IdentityCollision extends InboxException {
        private static final long serialVersionUID = 1;

        IdentityCollision(String id) {
            super("event " + id + " was already received with different content: check its producer");
        }
    }

    /** The event is older than the inbox's retention, so it may already have been applied. */
    public static final class TooOld extends InboxException {
        private static final long serialVersionUID = 1;

        TooOld(String id) {
            super("event " + id + " is older than the inbox's retention and may already have been applied;"
                    + " to apply it anyway, receive event.withoutTimestamp(), or retry a subscription's held record with `countersign inbox retry`");
        }
    }
}
