package shop;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import countersign.JtaOutbox;
import io.debezium.outbox.quarkus.ExportedEvent;
import io.quarkus.logging.Log;
import jakarta.enterprise.event.Event;
import jakarta.enterprise.event.Observes;
import jakarta.enterprise.event.TransactionPhase;
import jakarta.inject.Inject;
import jakarta.transaction.Transactional;
import jakarta.ws.rs.POST;
import jakarta.ws.rs.Path;
import java.time.Instant;
import java.util.List;
import java.util.Map;

/** The ways to append, which QuarkusTest calls over HTTP. */
@Path("/orders/{id}/{total}")
public class Orders {
    @Inject
    JtaOutbox outbox;

    @Inject
    Event<ExportedEvent<?, ?>> exported;

    @Inject
    Event<Changed> changes;

    @Inject
    Event<ChangedLate> lateChanges;

    record Changed(String id, int total) {}

    record ChangedLate(String id, int total) {}

    /** An event as a producer for Debezium's extension has it. */
    record Exported(String getAggregateType, String getAggregateId, String getType, Instant getTimestamp, JsonNode getPayload)
            implements ExportedEvent<String, JsonNode> {}

    private static Map<String, Object> placed(int total) {
        return Map.of("customer", "Ada", "total", total < 0 ? "invalid" : total + ".00", "lines", List.of());
    }

    @POST
    @Path("direct")
    @Transactional
    public void place(String id, int total) {
        Purchase order = Purchase.findById(id);
        order.total = total;
        outbox.append("shop.order.placed", order.id, placed(total));
    }

    @POST
    @Path("exported")
    @Transactional
    public void export(String id, int total) {
        Purchase.<Purchase>findById(id).total = total;
        exported.fire(new Exported("order", id, "OrderCreated", Instant.now(), new ObjectMapper().valueToTree(placed(total))));
    }

    private static final Map<String, String> CONTRACTS = Map.of("OrderCreated", "shop.order.placed");

    void onExported(@Observes ExportedEvent<?, ?> event) {
        outbox.with(options -> options.occurredAt(event.getTimestamp()))
                .append(CONTRACTS.get(event.getType()), event.getAggregateId().toString(), event.getPayload());
    }

    @POST
    @Path("observed")
    @Transactional
    public void change(String id, int total) {
        Purchase.<Purchase>findById(id).total = total;
        changes.fire(new Changed(id, total));
    }

    void beforeCompletion(@Observes(during = TransactionPhase.BEFORE_COMPLETION) Changed changed) {
        outbox.append("shop.order.placed", changed.id, placed(changed.total));
    }

    @POST
    @Path("late")
    @Transactional
    public void changeAndAppendLate(String id, int total) {
        Purchase.<Purchase>findById(id).total = total;
        lateChanges.fire(new ChangedLate(id, total));
    }

    void appendLate(@Observes(during = TransactionPhase.AFTER_SUCCESS) ChangedLate changed) {
        outbox.append("shop.order.placed", changed.id, placed(changed.total));
    }

    void afterSuccess(@Observes(during = TransactionPhase.AFTER_SUCCESS) Changed changed) {
        Log.infof("succeeded with %d", changed.total);
    }
}
