package countersign;

import java.time.Instant;
import java.time.OffsetDateTime;
import java.time.format.DateTimeParseException;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.node.MissingNode;

/**
 * An {@link Event} with its request ids, time, sequence, attempt and trace context. Each of those is null if the record
 * lacks it or has it in another syntax. For a Kafka record, call {@link KafkaEvents#received}.
 */
public final class ReceivedEvent {
    private final Event event;
    private final List<JsonNode> context;
    private final boolean isFromKafka;
    private final Integer attempt;
    private final TraceContext trace;
    private final String correlationId;
    private final String causationId;
    private final Instant occurredAt;
    private final Long sequence;
    private final Integer eventIndex;

    /** {@code context} has the values of the other fields, in their order. */
    ReceivedEvent(Event event, List<JsonNode> context) {
        this(event, context, false, null, TraceContext.NONE);
    }

    private ReceivedEvent(Event event, List<JsonNode> context, boolean isFromKafka, Integer attempt, TraceContext trace) {
        this.event = event;
        this.context = context;
        this.isFromKafka = isFromKafka;
        this.attempt = attempt;
        this.trace = trace;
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
        return fromWebhook(body, Map.of());
    }

    /**
     * {@link #fromWebhook(byte[])} with the request's headers, which supply the attempt, the trace context and the record's
     * timestamp. Each value is a {@code String} or a {@code List} of them.
     */
    public static ReceivedEvent fromWebhook(byte[] body, Map<String, ?> headers) {
        Objects.requireNonNull(body, "expected the raw request body, not null");
        Map<String, String> named = RequestHeaders.byName(headers);
        Long millis = RequestHeaders.positive(named.get("countersign-record-time"), 15);
        Long attempt = RequestHeaders.positive(named.get("countersign-attempt"), 9);

        try {
            ReceivedEvent read = Event.fromEnvelope(body, millis == null ? null : Instant.ofEpochMilli(millis));
            return new ReceivedEvent(read.event, read.context, false, attempt == null ? null : attempt.intValue(), traceOf(named));
        } catch (RuntimeException error) {
            // The parser's error may quote the payload.
            var malformed = new InboxException.MalformedEvent("the request body is not an event envelope");
            throw Hint.add(malformed, Hint.ofBody(body));
        }
    }

    /** An event that you have constructed yourself. It has no other fields. */
    public static ReceivedEvent of(Event event) {
        return new ReceivedEvent(Objects.requireNonNull(event, "event"), Collections.nCopies(5, MissingNode.getInstance()));
    }

    /** A copy that the inbox accepts however old it is. */
    public ReceivedEvent withoutTimestamp() {
        return new ReceivedEvent(event.withoutTimestamp(), context, isFromKafka, attempt, trace);
    }

    /** A copy with a record's trace context. A set of handlers ignores it if it has no handler for the contract. */
    ReceivedEvent fromKafka(Map<String, String> headers) {
        return new ReceivedEvent(event, context, true, null, traceOf(headers));
    }

    TraceContext trace() {
        return trace;
    }

    boolean isFromKafka() {
        return isFromKafka;
    }

    /** The id, contract and payload. Pass it to the inbox with a single handler. */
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

    /** 1 at first, and one more after each failure. {@link RetryLater} does not raise it. A Kafka record has none. */
    public Integer attempt() {
        return attempt;
    }

    /** The append's W3C Trace Context header of this name. */
    public String traceparent() {
        return trace.parent();
    }

    /** The append's W3C Trace Context header of this name. */
    public String tracestate() {
        return trace.state();
    }

    @Override
    public String toString() {
        return event.toString();
    }

    private static TraceContext traceOf(Map<String, String> headers) {
        return new TraceContext(headers.get("traceparent"), headers.get("tracestate"));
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
