package countersign;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.standardwebhooks.Webhook;
import com.sun.net.httpserver.Headers;
import java.nio.file.Path;
import java.time.Instant;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import tools.jackson.databind.JsonNode;

/** What a receiving service needs: a small schema, the event's context, the record's metadata and test helpers. */
class ReceiverTest {
    private static final JsonNode GOLDEN = Json.MAPPER.readTree(Path.of("golden/received.json"));
    private static final String SECRET = "whsec_" + "A".repeat(32);

    @Test
    void readsTheContextOfEveryFormat() {
        for (JsonNode vector : GOLDEN.get("records")) {
            var record = new ConsumerRecord<>("topic", 0, 0, "key", vector.get("value").toString());
            vector.get("headers").forEachEntry((name, value) -> record.headers().add(name, value.asString().getBytes(UTF_8)));
            ReceivedEvent event = KafkaEvents.received(record);
            Long millis = event.occurredAt() == null ? null : event.occurredAt().toEpochMilli();
            List<Object> read =
                    Arrays.asList(event.correlationId(), event.causationId(), millis, event.sequence(), event.eventIndex());
            assertEquals(vector.get("context").toString(), Json.MAPPER.writeValueAsString(read), vector.get("name").asString());
        }
    }

    @Test
    void decodesTheRecordMetadata() {
        var request = new Headers();
        GOLDEN.get("request_headers").forEachEntry((name, value) -> request.add(name, value.asString()));
        var metadata = RecordMetadata.fromWebhook(request);
        var forwarded = Json.MAPPER.createObjectNode();
        metadata.headers().forEach((name, value) -> forwarded.put(name, HexFormat.of().formatHex(value)));
        assertEquals(GOLDEN.get("forwarded_hex"), forwarded);
        assertEquals("a b+\"%é", metadata.header("X-Tenant"));
        assertNull(metadata.header("absent"));
        assertEquals(Map.of("source", "/bank a"), metadata.cloudEvent());
        assertEquals(List.of("bank.Deposited", request.getFirst("traceparent"), "a=%41", 2),
                List.of(metadata.schemaType(), metadata.traceparent(), metadata.tracestate(), metadata.omitted()));
        assertEquals("$", RecordMetadata.fromWebhook(Map.of("countersign-header-a", "%24")).header("a"));
    }

    @Test
    void theStandardLibraryVerifiesASignedWebhook() throws Exception {
        var request = new TestWebhook("shop.order.placed", "order-é", Map.of("total", 42)).sequence((1L << 53) - 1).version(2)
                .eventId("e-1").eventIndex(3).occurredAt(Instant.parse("2026-03-04T05:06:07.890Z"))
                .correlationId("request-1").causationId("command-1").tenantId("acme");
        new Webhook(SECRET).verify(new String(request.body(), UTF_8), request.headers(SECRET));
        assertEquals(GOLDEN.at("/records/0/value"), Json.MAPPER.readTree(request.body()));
        assertThrows(IllegalArgumentException.class, () -> request.headers("hunter2"));
    }

    @Test
    void receivesAndResetsWithOnlyTheReceipts(@TempDir Path directory) throws Exception {
        var received = ReceivedEvent.fromWebhook(new TestWebhook("shop.order.placed", "a", "{}").body());
        assertEquals(received.event().id(), received.correlationId());
        try (var database = Database.withContract(directory); var connection = database.pool.getConnection()) {
            database.jdbc.execute("DROP SCHEMA countersign CASCADE");
            Database.succeed(database.command("migrate --only receipts"));
            for (int test = 0; test < 2; test++) {
                TestDatabase.prepare(connection);
                assertTrue(new Inbox("billing").handle(connection, received.event(), transaction -> {}));
                assertFalse(new Inbox("billing").handle(connection, received.event(), transaction -> {}));
            }
        }
    }
}
