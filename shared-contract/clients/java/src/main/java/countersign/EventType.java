package countersign;

import java.util.Objects;

/**
 * A contract version and the class of its payload. Pass it to {@link Outbox} in place of the contract's name, and to
 * {@link Handlers#on(EventType, Handlers.Handler)}.
 */
public record EventType<T>(String contract, Class<T> model, int version) {
    /** Checks the arguments. */
    public EventType {
        Objects.requireNonNull(contract, "contract");
        Objects.requireNonNull(model, "model");
        if (version < 1) {
            throw new IllegalArgumentException(contract + ": the version of an event type must be a positive integer");
        }
    }

    /** Version 1 of the contract. */
    public EventType(String contract, Class<T> model) {
        this(contract, model, 1);
    }
}
