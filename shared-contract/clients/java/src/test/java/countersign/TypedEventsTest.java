package countersign;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.fasterxml.jackson.databind.PropertyNamingStrategies;
import com.fasterxml.jackson.databind.annotation.JsonNaming;
import java.math.BigDecimal;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.function.BiPredicate;
import java.util.stream.IntStream;
import javax.tools.Diagnostic;
import javax.tools.DiagnosticCollector;
import javax.tools.JavaFileObject;
import javax.tools.ToolProvider;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;
import tools.jackson.databind.JsonNode;

/** Event types, handler sets and {@code causedBy}. */
class TypedEventsTest {
    record Placed(int total) {}

    record Paid(BigDecimal amount, Instant at, Map<String, Integer> counts) {
        Paid {
            Objects.requireNonNull(amount);
        }
    }

    @JsonNaming(PropertyNamingStrategies.SnakeCaseStrategy.class)
    record Renamed(String orderId) {}

    record Nested(Renamed order) {}

    static class Hidden {
        private int total;
    }

    static class Bean {
        public int total;
    }

    private static final String CONTRACT = "shop.order.placed";
    private static final EventType<Placed> PLACED = new EventType<>(CONTRACT, Placed.class, 2);
    private static final EventType<Paid> PAID = new EventType<>("shop.order.paid", Paid.class);
    private static final Placed ORDER = new Placed(7);
    private static final Instant LATER = Instant.parse("2100-01-01T00:00:00Z");
    private static final Inbox INBOX = new Inbox("billing");
    private static final Handlers BILLING = new Handlers().on(PLACED, TypedEventsTest::bill);

    private static Database database;
    private static Outbox outbox;
    private static Narayana narayana;

    @BeforeAll
    static void start(@TempDir Path directory) throws Exception {
        database = Database.withContract(directory);
        Files.writeString(database.contracts.resolve(CONTRACT + ".v2.schema.json"), Database.SCHEMA);
        database.jdbc.queryForList("SELECT countersign.publish_contract(?, 2, 'shop', 'order', true, '7 days', 'internal', ?)",
                CONTRACT, Database.SCHEMA);
        outbox = new Outbox(database.contracts);
        narayana = new Narayana(database);
    }

    @AfterEach
    void empty() {
        database.empty();
        database.jdbc.execute("DELETE FROM countersign.outbox_scheduled");
    }

    @AfterAll
    static void stop() {
        narayana.close();
        database.close();
    }

    private static void bill(Connection connection, TypedEvent<Placed> event) throws SQLException {
        Transactions.query(connection, "INSERT INTO orders VALUES (?, ?) RETURNING id", event.id(), event.payload().total());
    }

    private static ReceivedEvent received(TestWebhook request) {
        return ReceivedEvent.fromWebhook(request.body());
    }

    private static ReceivedEvent record(String id, String contract, int version, String value) {
        var record = new ConsumerRecord<>("shop", 0, 0, "a", value);
        Map.of("id", id, "aggregate-id", "a", "contract-id", contract, "payload-version", String.valueOf(version))
                .forEach((name, text) -> record.headers().add(name, text.getBytes(UTF_8)));
        return KafkaEvents.received(record);
    }

    private static boolean handle(ReceivedEvent event, Handlers handlers) throws SQLException {
        try (Connection connection = database.pool.getConnection()) {
            return INBOX.handle(connection, event, handlers);
        }
    }

    /** The payload that a handler gets. */
    private static <T> T parsed(Class<T> model, String payload) throws SQLException {
        List<T> payloads = new ArrayList<>();
        handle(received(new TestWebhook(CONTRACT, "a", payload)),
                new Handlers().on(new EventType<>(CONTRACT, model), (connection, event) -> payloads.add(event.payload())));
        return payloads.get(0);
    }

    private static void commit(Inbox.Handler<RuntimeException> work) throws SQLException {
        try (Connection connection = database.pool.getConnection()) {
            connection.setAutoCommit(false);
            work.apply(connection);
            connection.commit();
        }
    }

    private static List<String> column(String query) {
        return database.jdbc.queryForList(query, String.class);
    }

    private static List<String> stored(String expression) {
        return column("SELECT " + expression + " FROM countersign.outbox_event,"
                + " CAST(convert_from(envelope_bytes, 'UTF8') AS json) e ORDER BY position");
    }

    private static List<String> storedIds() {
        return stored("concat_ws('/', e ->> 'correlationId', e ->> 'causationId', e ->> 'tenantId')");
    }

    private static void assertNoReceipt() {
        assertEquals(List.of(), column("SELECT event_id FROM countersign.inbox_receipt"));
    }

    @Test
    void anEventTypeGivesTheContractAndTheVersion() throws Exception {
        commit(connection -> {
            outbox.append(connection, PLACED, "a", ORDER);
            outbox.append(connection, PLACED, "b", 1, ORDER);
            outbox.appendMany(connection, List.of(outbox.event(PLACED, "a", ORDER), outbox.event(PLACED, "b", 2, ORDER)));
            outbox.schedule(connection, LATER, PLACED, "a", ORDER);
            outbox.scheduleByKey(connection, "jdbc", LATER, PLACED, "a", ORDER);
        });
        new TransactionTemplate(new JdbcTransactionManager(database.pool)).executeWithoutResult(status -> {
            outbox.append(database.pool, PLACED, "a", ORDER);
            outbox.append(database.pool, PLACED, "b", 3, ORDER);
            outbox.schedule(database.pool, LATER, PLACED, "a", ORDER);
            outbox.scheduleByKey(database.pool, "spring", LATER, PLACED, "a", ORDER);
        });
        narayana.transaction(() -> {
            JtaOutbox jta = narayana.outbox;
            jta.append(PLACED, "a", ORDER);
            jta.append(PLACED, "b", 4, ORDER);
            jta.appendMany(List.of(jta.event(PLACED, "a", ORDER), jta.event(PLACED, "b", 5, ORDER)));
            jta.schedule(LATER, PLACED, "a", ORDER);
            jta.scheduleByKey("jta", LATER, PLACED, "a", ORDER);
        });
        commit(connection -> outbox.newestVersion().append(connection, new EventType<>(CONTRACT, Placed.class), "a", ORDER));

        assertEquals("22222222221", String.join("", stored("payload_version")));
        assertEquals("222222", String.join("", column("SELECT payload_version FROM countersign.outbox_scheduled")));
    }

    @Test
    void theCompilerRejectsAWrongPayload(@TempDir Path directory) throws Exception {
        List<String> calls = List.of(
                "outbox.append(connection, type, id, %s);", "outbox.append(connection, type, id, 1, %s);",
                "outbox.event(type, id, %s);", "outbox.schedule(connection, null, type, id, %s);",
                "outbox.scheduleByKey(connection, id, null, type, id, %s);",
                "new countersign.Handlers().on(type, (open, event) -> { var payload = %s; payload = event.payload(); });");
        List<String> lines = new ArrayList<>(List.of("class Shop { record Placed() {} record Paid() {}",
                "void run(countersign.Outbox outbox, java.sql.Connection connection, countersign.EventType<Placed> type,"
                        + " String id) throws Exception {"));
        calls.forEach(call -> lines.addAll(List.of(call.formatted("new Placed()"), call.formatted("new Paid()"))));
        lines.add("}}");

        var compiler = ToolProvider.getSystemJavaCompiler();
        var errors = new DiagnosticCollector<JavaFileObject>();
        try (var files = compiler.getStandardFileManager(null, null, UTF_8)) {
            var source = files.getJavaFileObjects(Files.write(directory.resolve("Shop.java"), lines));
            compiler.getTask(null, files, errors, List.of("-proc:none", "-d", directory.toString()), null, source).call();
        }

        assertEquals(IntStream.range(0, lines.size()).filter(index -> lines.get(index).contains("new Paid")).boxed().toList(),
                errors.getDiagnostics().stream().filter(error -> error.getKind() == Diagnostic.Kind.ERROR)
                        .map(error -> (int) error.getLineNumber() - 1).toList());
    }

    @Test
    void eachHandlerGetsItsOwnPayloadType() throws Exception {
        List<Object> payloads = new ArrayList<>();
        Handlers handlers = new Handlers().on(CONTRACT, (connection, event) -> payloads.add(event.payload()))
                .on(PLACED, (connection, event) -> payloads.add(event.payload()));
        String payload = "{\"total\":7,\"added\":1}";

        for (int version : List.of(1, 2)) {
            var event = received(new TestWebhook(CONTRACT, "a", payload).version(version));
            assertEquals(List.of(true, false), List.of(handle(event, handlers), handle(event, handlers)));
        }

        assertEquals(List.of(Json.parse(payload), ORDER), payloads);
        assertEquals(7, parsed(Bean.class, payload).total);
        assertEquals(new Paid(new BigDecimal("0.1234567890123456789010"), LATER, null),
                parsed(Paid.class, "{\"amount\":0.1234567890123456789010,\"at\":\"" + LATER + "\"}"));
    }

    @Test
    void springAndJtaGiveAHandlerTheirTransaction() {
        var spring = new SpringInbox(INBOX, new JdbcTransactionManager(database.pool));
        Handlers failing = new Handlers().on(PLACED, (connection, event) -> {
            bill(connection, event);
            bill(connection, event);
        });

        for (var inbox : List.<BiPredicate<ReceivedEvent, Handlers>>of(spring::handle, narayana.inbox::handle)) {
            var event = received(new TestWebhook(PLACED, "a", ORDER));
            assertEquals("23505", Inbox.sqlState(assertThrows(RuntimeException.class, () -> inbox.test(event, failing))));
            assertTrue(inbox.test(event, BILLING));
            assertFalse(inbox.test(event, BILLING));
            assertFalse(inbox.test(record("e-1", PAID.contract(), 1, "{}"), BILLING));
        }
        database.assertCommitted(List.of(7, 7), List.of());
    }

    @Test
    void anInvalidPayloadIsAPermanentFailure() {
        Map<String, String> findings = Map.of(
                "{\"amount\":\"hunter2\"}", "payload/amount: InvalidFormatException", "{}", "payload: NullPointerException",
                "{\"amount\":1,\"counts\":{\"hunter2@example.org\":1.5}}", "payload/counts/*: ");

        findings.forEach((payload, finding) -> {
            var error = assertThrows(InboxException.InvalidPayload.class, () -> parsed(Paid.class, payload));
            assertTrue(Inbox.isPermanentFailure(error));
            assertTrue(error.getMessage().contains(CONTRACT + " v1 does not fit Paid: " + finding), error.getMessage());
            assertFalse(error.getMessage().contains("hunter2"));
            assertNull(error.getCause());
        });
        assertNoReceipt();
    }

    @Test
    void aModelThatJacksonCannotFillIsATemporaryFailure() {
        Map<Class<?>, String> problems = Map.of(
                Renamed.class, "@JsonNaming", Nested.class, "@JsonNaming", Hidden.class, "add setters", Runnable.class, "cannot create");

        problems.forEach((model, problem) -> {
            var error = assertThrows(IllegalArgumentException.class, () -> parsed(model, "{\"order_id\":\"a\",\"total\":7}"));
            assertTrue(error.getMessage().contains(problem), error.getMessage());
            assertFalse(Inbox.isPermanentFailure(error));
        });
    }

    @Test
    void aMissingHandlerIsATemporaryFailure() throws Exception {
        Map<ReceivedEvent, String> problems = Map.of(
                received(new TestWebhook(PLACED, "a", ORDER).version(3)), "version 3 of " + CONTRACT,
                record("e-1", CONTRACT, 3, "{}"), "version 3 of " + CONTRACT,
                received(new TestWebhook(PAID.contract(), "a", "{}")), "the contract shop.order.paid",
                ReceivedEvent.of(record("e-2", PAID.contract(), 1, "{}").event()), "the contract shop.order.paid",
                record("e-3", "", 1, "{}"), "names no contract");

        for (var event : problems.keySet()) {
            var error = assertThrows(MissingHandlerException.class, () -> handle(event, BILLING));
            assertTrue(error.getMessage().contains(problems.get(event)), error.getMessage());
            assertFalse(Inbox.isPermanentFailure(error));

            commit(connection -> assertTrue(INBOX.receive(connection, event.event())));
            assertFalse(handle(event, BILLING), "a duplicate needs no handler");
        }
    }

    @Test
    void aKafkaConsumerIgnoresAContractWithoutAHandler() throws Exception {
        assertFalse(handle(record("e-1", PAID.contract(), 1, "{}").withoutTimestamp(), BILLING));
        assertNoReceipt();
    }

    @Test
    void aTombstoneIsNotParsed() throws Exception {
        List<Paid> payloads = new ArrayList<>();
        handle(record("e-1", PAID.contract(), 1, null), new Handlers().on(PAID, (connection, event) -> payloads.add(event.payload())));
        assertEquals(Arrays.asList((Paid) null), payloads);
    }

    @Test
    void rejectsAWrongHandlerSetOrEventType() {
        assertThrows(IllegalArgumentException.class, () -> handle(record("e-1", CONTRACT, 2, "{}"), new Handlers()));
        assertThrows(IllegalArgumentException.class, () -> BILLING.on(PLACED, TypedEventsTest::bill));
        assertThrows(IllegalArgumentException.class, () -> new EventType<>(CONTRACT, Placed.class, 0));
    }

    @Test
    void anEventInheritsFromItsCause() throws Exception {
        var cause = received(new TestWebhook(PLACED, "a", ORDER).eventId("e-1").correlationId("request-1").tenantId("acme"));
        var bare = ReceivedEvent.of(new Event("e-2", new byte[0]));

        handle(cause, new Handlers().on(PLACED, (connection, event) -> {
            Outbox caused = outbox.causedBy(event);
            caused.tenantId(null).append(connection, PLACED, "a", ORDER);
            outbox.appendMany(connection, List.of(
                    outbox.tenantId("globex").causedBy(event).correlationId("request-2").event(PLACED, "a", ORDER),
                    caused.causedBy(bare).event(PLACED, "a", ORDER)));
            assertTrue(outbox.tenantId("acme").cancelScheduled(connection, caused.schedule(connection, LATER, PLACED, "a", ORDER)));
        }));

        assertEquals(List.of("request-1/e-1/acme", "request-2/e-1/globex", "e-2/e-2"), storedIds());
    }

    @Test
    void aStrictOutboxNormalizesInheritedIdsButNoTenant() throws Exception {
        List<String> expected = new ArrayList<>();
        for (JsonNode ids : Json.parse(Files.readString(Path.of("golden/request-ids.json")))) {
            var cause = ReceivedEvent.of(new Event(ids.get("given").asString(), new byte[0]));
            commit(connection -> outbox.causedBy(cause).append(connection, PLACED, "a", ORDER));
            expected.add(ids.get("stored").asString() + "/" + ids.get("stored").asString());
        }
        assertEquals(expected, storedIds());

        Outbox foreign = outbox.causedBy(received(new TestWebhook(PLACED, "a", ORDER).tenantId("a b")));
        var refused = assertThrows(Refused.class, () -> commit(connection -> foreign.append(connection, PLACED, "a", ORDER)));
        assertTrue(refused.getMessage().contains("tenant_id: must be"), refused.getMessage());
    }

    @Test
    void aRecordingOutboxRecordsTheResolvedEvent() throws Exception {
        var recording = new RecordingOutbox(database.contracts);
        var cause = received(new TestWebhook(PLACED, "a", ORDER).eventId("e-1").tenantId("acme"));
        recording.outbox().causedBy(cause).append((Connection) null, PLACED, "a", ORDER);

        assertEquals(Map.of("version", 2, "event_index", 0, "correlation_id", "e-1", "causation_id", "e-1", "tenant_id", "acme"),
                recording.events().get(0).options());
    }
}
