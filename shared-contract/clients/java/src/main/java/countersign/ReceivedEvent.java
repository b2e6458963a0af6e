package countersign;

import java.time.Instant;
import java.time.OffsetDateTime;
import java.time.format.DateTimeParseException;
import java.util.List;
import java.util.Objects;
import tools.jackson.databind.JsonNode;

/**
 * An {@link Event} with its request ids, time and sequence. Each of those is null if the record lacks it or has it in
 * another syntax. For a Kafka record, call {@link KafkaEvents#received}.
 */
public final class ReceivedEvent {
    private final Event event;
    private final String correlationId;
    private final String causationId;
    private final Instant occurredAt;
    private final Long sequence;
    private final Integer eventIndex;

    /** {@code context} has the values of the other fields, in their order. */
    ReceivedEvent(Event event, List<JsonNode> context) {
        this.event = event;
        correlationId = string(context.get(0));
        causationId = string(context.get(1));
        occurredAt = time(string(context.get(2)));
        sequence = isCount(context.get(3), Long.MAX_VALUE) ? Long.valueOf(context.get(3).asString()) : null;
        eventIndex = isCount(context.get(4), Integer.MAX_VALUE) ? Integer.valueOf(context.get(4).asString()) : null;
    }

    /**
     * Parses the raw body of a webhook request. Verify its signature first.
     *
     * @throws InboxException.MalformedEvent if the body is not an event envelope
     */
    public static ReceivedEvent fromWebhook(byte[] body) {
        Objects.requireNonNull(body, "expected the raw request body, not null");
        try {
            return Event.fromEnvelope(body, null);
        } catch (RuntimeException error) {
            // The parser's error may quote the payload.
            var malformed = new InboxException.MalformedEvent("the request body is not an event envelope");
            throw Hint.add(malformed, Hint.ofBody(body));
        }
    }

    /** The id, contract and payload. Pass it to the inbox. */
    public Event event() {
        return event;
    }

    /** Groups the events of one workflow. */
    public String correlationId() {
        return correlationId;
    }

    /** Identifies the event or command that caused this event. */
    public String causationId() {
        return causationId;
    }

    /** When the event occurred, according to its producer. */
    public Instant occurredAt() {
        return occurredAt;
    }

    /** The aggregate's version. */
    public Long sequence() {
        return sequence;
    }

    /** Orders events that share a sequence. */
    public Integer eventIndex() {
        return eventIndex;
    }

    @Override
    public String toString() {
        return event.toString();
    }

    private static String string(JsonNode node) {
        return node.isString() ? node.asString() : null;
    }

    private static boolean isCount(JsonNode node, long maximum) {
        return (node.isString() || node.isIntegralNumber()) && node.asString().matches("[0-9]{1,18}")
                && Long.parseLong(node.asString()) <= maximum;
    }

    private static Instant time(String text) {
        try {
            return text == null ? null : OffsetDateTime.parse(text).toInstant();
        } catch (DateTimeParseException otherSyntax) {
            return null;
        }
    }
}
