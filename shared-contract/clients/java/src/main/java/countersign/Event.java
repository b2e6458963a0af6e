package countersign;

import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.function.Function;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.node.MissingNode;
import tools.jackson.databind.node.StringNode;

/**
 * A received event. Fields that its wire format lacks are null. {@link ReceivedEvent} has more of them.
 *
 * @param content the bytes as received; a duplicate has the same
 * @param writtenAt the record's timestamp; without it, {@link InboxException.TooOld} is never thrown
 * @param payload null for a tombstone record
 */
public record Event(
        String id, byte[] content, String tenantId, Instant writtenAt, String contract, Integer version,
        String aggregateId, JsonNode payload) {

    private static final List<String> HEADERS = List.of(
            "id", "tenant-id", "contract-id", "payload-version", "aggregate-id",
            "correlation-id", "causation-id", "occurred-at", "aggregate-sequence", "event-index");
    private static final List<String> ATTRIBUTES = List.of(
            "id", "tenantid", "contractid", "payloadversion", "subject",
            "correlationid", "causationid", "time", "aggregatesequence", "eventindex");
    private static final List<String> MEMBERS = List.of(
            "/eventId", "/tenantId", "/contractId", "/payloadVersion", "/aggregate/id",
            "/correlationId", "/causationId", "/occurredAt", "/aggregate/sequence", "/aggregate/eventIndex");

    /** An event from a source other than a webhook or Kafka. */
    public Event(String id, byte[] content) {
        this(id, content, null, null, null, null, null, null);
    }

    /**
     * Parses the raw body of a webhook request. Verify its signature first.
     *
     * @throws InboxException.MalformedEvent if the body is not an event envelope
     */
    public static Event fromWebhook(byte[] body) {
        return ReceivedEvent.fromWebhook(body).event();
    }

    /** A copy that the inbox accepts however old it is. */
    public Event withoutTimestamp() {
        return new Event(id, content, tenantId, null, contract, version, aggregateId, payload);
    }

    /** Leaves out the payload and the tenant, so that an event can be logged. */
    @Override
    public String toString() {
        return "Event[id=" + id + ", contract=" + contract + ", version=" + version + "]";
    }

    static ReceivedEvent fromRecord(byte[] value, Map<String, String> headers, Instant writtenAt) {
        try {
            if (headers.getOrDefault("content-type", "").startsWith("application/cloudevents+json")) {
                JsonNode document = parse(value);
                return of(ATTRIBUTES, document::path, value, writtenAt, document.get("data"));
            }
            if (headers.containsKey("ce_id")) {
                return of(ATTRIBUTES, name -> node(headers.get("ce_" + name)), value, writtenAt, parse(value));
            }
            if (headers.containsKey("id")
                    && (headers.containsKey("aggregate-id") || !headers.containsKey("contract-id"))) {
                return of(HEADERS, name -> node(headers.get(name)), value, writtenAt, parse(value));
            }
            return fromEnvelope(value, writtenAt);
        } catch (RuntimeException _) {
            throw new InboxException.MalformedEvent(
                    "the record needs a JSON value and an event id in a known wire format");
        }
    }

    static ReceivedEvent fromEnvelope(byte[] content, Instant writtenAt) {
        JsonNode envelope = parse(content);
        return of(MEMBERS, envelope::at, content, writtenAt, envelope.required("payload"));
    }

    private static ReceivedEvent of(
            List<String> names, Function<String, JsonNode> field, byte[] content, Instant writtenAt, JsonNode payload) {
        List<String> values = names.stream().limit(5).map(field).map(Event::text).toList();
        if (values.get(0) == null) {
            throw new IllegalArgumentException("no event id");
        }
        Integer version = values.get(3) == null ? null : Integer.valueOf(values.get(3));
        var event = new Event(
                values.get(0), content, values.get(1), writtenAt, values.get(2), version, values.get(4), payload);
        return new ReceivedEvent(event, names.stream().skip(5).map(field).toList());
    }

    private static JsonNode node(String header) {
        return header == null ? MissingNode.getInstance() : StringNode.valueOf(header);
    }

    private static JsonNode parse(byte[] value) {
        return value.length == 0 ? null : Json.MAPPER.readTree(value);
    }

    private static String text(JsonNode node) {
        return node.isMissingNode() || node.isNull() ? null : node.asString();
    }
}
