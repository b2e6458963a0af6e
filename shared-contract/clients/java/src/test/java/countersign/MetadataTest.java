package countersign;

import static org.junit.jupiter.api.Assertions.assertEquals;

import io.opentelemetry.api.trace.Span;
import io.opentelemetry.api.trace.SpanContext;
import io.opentelemetry.api.trace.TraceFlags;
import io.opentelemetry.api.trace.TraceState;
import io.opentelemetry.context.Context;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Metadata that comes from the request. */
class MetadataTest {
    private static final String PARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    private static final String TRACE = "concat(traceparent, ' ', tracestate)";
    private static final String REQUEST_IDS = "(SELECT concat(e::json ->> 'correlationId', ' ',"
            + " e::json ->> 'causationId') FROM convert_from(envelope_bytes, 'UTF8') e)";

    /** Appends one event by itself and one in a batch, and checks a SQL expression on both. */
    private static void assertStored(Database database, Outbox outbox, String expression, String expected) {
        database.empty();
        new TransactionTemplate(new DataSourceTransactionManager(database.pool)).executeWithoutResult(status -> {
            outbox.append(database.pool, "shop.order.placed", "a", "{}");
            outbox.appendMany(database.pool, List.of(outbox.event("shop.order.placed", "a", "{}")));
        });
        assertEquals(List.of(expected, expected),
                database.jdbc.queryForList("SELECT " + expression + " FROM countersign.outbox_event", String.class));
    }

    @Test
    void requestIdsAreNormalized(@TempDir Path directory) throws Exception {
        Map<String, String> cases = new HashMap<>();
        Json.parse(Files.readString(Path.of("golden/request-ids.json")))
                .forEach(one -> cases.put(one.get("given").asString(), one.get("stored").asString()));
        cases.put("a\ud83db", cases.get("a\0b"));
        try (var database = new Database(directory, Database.PROFILE + "destinations.shop.topic = 'shop'");
                var connection = database.pool.getConnection()) {
            Files.writeString(database.contracts.resolve("shop.order.placed.v1.toml"),
                    "aggregate = 'order'\ndestination = 'shop'");
            Files.writeString(database.contracts.resolve("shop.order.placed.v1.schema.json"), Database.SCHEMA);
            TestDatabase.prepare(connection, database.contracts);
            var outbox = new Outbox(database.contracts);
            var recording = new RecordingOutbox(database.contracts);
            cases.forEach((id, stored) -> {
                assertStored(database, outbox.correlationId(id).causationId(id), REQUEST_IDS, stored + " " + stored);
                Outbox recorded = recording.outbox().correlationId(id).causationId(id);
                recorded.appendMany(database.pool, List.of(recorded.event("shop.order.placed", "a", "{}")));
            });
            assertEquals(cases.size(), recording.events().size());
        }
    }

    @Test
    void traceContextDefaultsToTheActiveSpan(@TempDir Path directory) throws Exception {
        try (var database = Database.withContract(directory)) {
            var outbox = new Outbox(database.contracts);
            var state = TraceState.builder().put("b", "2").put("a", "1").build();
            for (TraceFlags flags : List.of(TraceFlags.getSampled(), TraceFlags.getDefault())) {
                var span = Span.wrap(SpanContext.create("1".repeat(32), "2".repeat(16), flags, state));
                String active = "00-" + "1".repeat(32) + "-" + "2".repeat(16) + "-" + flags.asHex();
                Context.root().with(span).wrap(() -> {
                    assertStored(database, outbox, TRACE, active + " a=1,b=2");
                    assertStored(database, outbox.traceparent(null).tracestate("c=3"), TRACE, active + " c=3");
                    assertStored(database, outbox.traceparent(PARENT), TRACE, PARENT + " ");
                    assertStored(database, outbox.traceparent(""), TRACE, " ");
                    assertStored(database, outbox.traceparent("\0"), TRACE, " ");
                }).run();
            }
            assertStored(database, outbox, TRACE, " ");
        }
    }
}
