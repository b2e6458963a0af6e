package countersign;

/**
 * A received event with its payload parsed.
 *
 * @param received has the event's other fields
 * @param payload null for a tombstone record
 */
public record TypedEvent<T>(ReceivedEvent received, T payload) {
    /** The id to deduplicate by. */
    public String id() {
        return received.event().id();
    }

    /** The id of the entity that the event is about. */
    public String aggregateId() {
        return received.event().aggregateId();
    }

    /** Null if the event has no tenant. */
    public String tenantId() {
        return received.event().tenantId();
    }

    /** {@link ReceivedEvent#attempt}. */
    public Integer attempt() {
        return received.attempt();
    }

    /** Leaves out the payload and the tenant, so that an event can be logged. */
    @Override
    public String toString() {
        return received.toString();
    }
}
