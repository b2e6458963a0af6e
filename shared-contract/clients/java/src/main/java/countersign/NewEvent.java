package countersign;

/** An event for {@link Outbox#appendMany}. {@link Outbox#event} creates one, with that outbox's metadata. */
public final class NewEvent {
    final OutboxContracts contracts;
    final EventOptions options;
    final String contract;
    final String aggregateId;
    final Long sequence;
    final Object payload;

    NewEvent(OutboxContracts contracts, EventOptions options, String contract, String aggregateId, Long sequence, Object payload) {
        this.contracts = contracts;
        this.options = options;
        this.contract = contract;
        this.aggregateId = aggregateId;
        this.sequence = sequence;
        this.payload = payload;
    }
}
