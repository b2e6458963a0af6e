package countersign;

import java.util.HashMap;
import java.util.Map;
import java.util.Objects;

/**
 * The metadata that an {@link Outbox} gives to its events. It is immutable.
 *
 * @param explicit the options that were set, by the names of the SQL arguments; a value can be null
 * @param inherited the ids and the tenant of the event that caused these events
 * @param causeTrace that event's trace
 */
record EventOptions(Map<String, Object> explicit, Map<String, String> inherited, TraceContext causeTrace) {
    static final EventOptions DEFAULTS = new EventOptions(Map.of("version", 1, "event_index", 0), Map.of(), TraceContext.NONE);

    EventOptions with(String name, Object value) {
        Map<String, Object> more = new HashMap<>(explicit);
        more.put(name, value);
        return new EventOptions(more, inherited, causeTrace);
    }

    EventOptions causedBy(ReceivedEvent cause) {
        String id = cause.event().id();
        String correlationId = cause.correlationId() == null || cause.correlationId().isEmpty() ? id : cause.correlationId();
        Map<String, String> ids = new HashMap<>(Map.of(
                "correlation_id", RequestIds.normalized(correlationId), "causation_id", RequestIds.normalized(id)));

        String tenantId = cause.event().tenantId();
        if (tenantId != null && !tenantId.isEmpty()) {
            ids.put("tenant_id", tenantId);
        }
        return new EventOptions(explicit, ids, Objects.requireNonNullElse(cause.trace(), TraceContext.NONE));
    }

    /** Whether the option was set, even to null. */
    boolean has(String name) {
        return explicit.containsKey(name);
    }

    /** The option's explicit value, or else its inherited one. */
    Object get(String name) {
        Object value = explicit.get(name);
        return value == null ? inherited.get(name) : value;
    }

    /** The option {@code version} is a number, or after {@link Outbox#newestVersion} a number for each contract. */
    int versionOf(String contract) {
        Object version = get("version");
        return (Integer) (version instanceof Map<?, ?> newest ? Objects.requireNonNullElse(newest.get(contract), 1) : version);
    }

    TraceContext trace() {
        return TraceContext.of((String) get("traceparent"), (String) get("tracestate"), causeTrace);
    }

    /** The options that have a value for an event of this contract, including the inherited ones. */
    Map<String, Object> resolvedFor(String contract) {
        Map<String, Object> resolved = new HashMap<>(explicit);
        inherited.keySet().forEach(name -> resolved.put(name, get(name)));
        resolved.put("version", versionOf(contract));
        resolved.values().removeIf(Objects::isNull);
        return Map.copyOf(resolved);
    }
}
