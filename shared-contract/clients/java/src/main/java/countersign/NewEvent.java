package countersign;

/** An event for {@link Outbox#appendMany}. {@link Outbox#event} creates one, with that outbox's metadata. */
public final class NewEvent {
    final Outbox outbox;
    final String contract;
    final String aggregateId;
    final Long sequence;
    final Object payload;

    NewEvent(Outbox outbox, String contract, String aggregateId, Long sequence, Object payload) {
        this.outbox = outbox;
        this.contract = contract;
        this.aggregateId = aggregateId;
        this.sequence = sequence;
        this.payload = payload;
    }
}
