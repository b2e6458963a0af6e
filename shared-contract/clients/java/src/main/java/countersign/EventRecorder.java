package countersign;

import countersign.RecordingOutbox.RecordedEvent;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.UUID;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.Predicate;

/** Takes the place of the database in a {@link RecordingOutbox}. */
final class EventRecorder {
    private final List<RecordedEvent> events = new CopyOnWriteArrayList<>();

    List<RecordedEvent> events() {
        return List.copyOf(events);
    }

    /** Returns the event's id. An event with a key replaces the one that is scheduled under it. */
    String record(NewEvent event, AppendCall call) throws Refused {
        Object payload = switch (call) {
            case AppendCall.Valid valid -> valid.members().get("payload");
            case AppendCall.Invalid invalid -> throw invalid.toRefused(event.contract, -1);
        };

        Map<String, Object> options = event.options.resolvedFor(event.contract);
        String id = options.getOrDefault("event_id", UUID.randomUUID()).toString();
        if (options.containsKey("key")) {
            cancel(event.options, scheduled -> options.get("key").equals(scheduled.key()));
        }

        events.add(new RecordedEvent(id, event.contract, event.aggregateId, event.sequence, Json.parse(payload.toString()), options));
        return id;
    }

    /** Records none of the events if one is invalid. */
    List<String> recordAll(List<NewEvent> batch) throws Refused {
        List<AppendCall.Valid> calls = AppendBatch.validate(batch);
        List<String> ids = new ArrayList<>();
        for (NewEvent event : batch) {
            ids.add(record(event, calls.get(ids.size())));
        }
        return ids;
    }

    /** Removes the matching scheduled events of the tenant in {@code options}, and returns whether there were any. */
    boolean cancel(EventOptions options, Predicate<RecordedEvent> matches) {
        String tenant = Objects.toString(options.get("tenant_id"), "system");
        return events.removeIf(event -> event.deliverAt() != null && matches.test(event)
                && Objects.toString(event.options().get("tenant_id"), "system").equals(tenant));
    }
}
