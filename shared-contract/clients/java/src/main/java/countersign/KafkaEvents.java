package countersign;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Instant;
import java.util.HashMap;
import java.util.Map;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.common.header.Header;

/** Reads events from the records of kafka-clients, which the application provides. */
public final class KafkaEvents {
    private KafkaEvents() {}

    /**
     * Parses a record in any wire format, or one from Debezium's outbox router.
     *
     * @param record its value must be a {@code byte[]} or a {@code String}
     * @throws InboxException.MalformedEvent if the record has no event id or its value is not JSON
     */
    public static Event from(ConsumerRecord<?, ?> record) {
        return received(record).event();
    }

    /** Like {@link #from}, with the event's request ids, time, sequence and trace context. */
    public static ReceivedEvent received(ConsumerRecord<?, ?> record) {
        Map<String, String> headers = new HashMap<>();
        for (Header header : record.headers()) {
            if (header.value() != null) {
                headers.put(header.key(), new String(header.value(), UTF_8));
            }
        }
        Instant writtenAt = record.timestamp() > 0 ? Instant.ofEpochMilli(record.timestamp()) : null;
        return Event.fromRecord(bytes(record.value()), headers, writtenAt).fromKafka(headers);
    }

    private static byte[] bytes(Object value) {
        return switch (value) {
            case null -> new byte[0];
            case byte[] bytes -> bytes;
            case String text -> text.getBytes(UTF_8);
            default -> throw new IllegalArgumentException("the inbox needs the record's original value, not a "
                    + value.getClass().getName() + "; use ByteArrayDeserializer or StringDeserializer");
        };
    }
}
