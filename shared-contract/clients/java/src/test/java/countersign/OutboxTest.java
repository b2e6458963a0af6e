package countersign;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.fasterxml.jackson.annotation.JsonProperty;
import java.io.IOException;
import java.math.BigDecimal;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.time.Instant;
import java.time.OffsetDateTime;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.TreeSet;
import java.util.UUID;
import java.util.function.BiFunction;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.json.JsonMapper;

/** On a real PostgreSQL: the golden vectors, and who commits what. */
class OutboxTest {
    /** Tests run where a service has its folder of contracts. */
    private static final Path SHARED = Path.of("").toAbsolutePath();
    private static final Path CONTRACTS = SHARED.resolve("messaging/contracts");
    private static final Path MIGRATIONS = SHARED.resolve("../adapters/outbound/persistence-postgres/migrations");
    private static final JsonNode VALID = golden("valid.json");
    private static final JsonNode INVALID = golden("invalid.json");
    private static final String NAME = "client_java_" + ProcessHandle.current().pid();
    private static final Map<String, BiFunction<Outbox, JsonNode, Outbox>> OPTIONS = Map.of(
            "version", (outbox, value) -> outbox.version(value.asInt()),
            "event_index", (outbox, value) -> outbox.eventIndex(value.asInt()),
            "event_id", (outbox, value) -> outbox.eventId(value.asString()),
            "occurred_at", (outbox, value) -> outbox.occurredAt(OffsetDateTime.parse(value.asString()).toInstant()),
            "correlation_id", (outbox, value) -> outbox.correlationId(value.asString()),
            "causation_id", (outbox, value) -> outbox.causationId(value.asString()),
            "traceparent", (outbox, value) -> outbox.traceparent(value.asString()),
            "tracestate", (outbox, value) -> outbox.tracestate(value.asString()),
            "tenant_id", (outbox, value) -> outbox.tenantId(value.asString()));

    private static Connection admin;
    private static Outbox outbox;
    private Connection connection;

    private static JsonNode golden(String name) {
        return new JsonMapper().readTree(SHARED.resolve("golden").resolve(name));
    }

    /** Connects to a database of the server that the environment names, {@code postgres://user:password@host:port/…}. */
    private static Connection connect(String database, Map<String, String> more) throws SQLException {
        var server = java.net.URI.create(System.getenv("COUNTERSIGN_TEST_POSTGRES_URL"));
        String[] user = server.getUserInfo().split(":", 2);
        var properties = new Properties();
        properties.putAll(Map.of("user", user[0], "password", user[1]));
        properties.putAll(more);
        String url = "jdbc:postgresql://%s:%d/%s".formatted(server.getHost(), server.getPort(), database);
        return DriverManager.getConnection(url, properties);
    }

    private static void execute(Connection connection, String sql, Object... values) throws SQLException {
        try (var statement = connection.prepareStatement(sql)) {
            for (int i = 0; i < values.length; i++) {
                statement.setObject(i + 1, values[i]);
            }
            statement.execute();
        }
    }

    @BeforeAll
    static void prepare() throws Exception {
        outbox = new Outbox(CONTRACTS);
        admin = connect("postgres", Map.of());
        execute(admin, "CREATE DATABASE " + NAME + " TEMPLATE template0 ENCODING 'UTF8'");
        try (var fresh = connect(NAME, Map.of()); var files = Files.list(MIGRATIONS)) {
            fresh.setAutoCommit(false);
            for (Path file : new TreeSet<>(files.filter(path -> path.toString().endsWith(".sql")).toList())) {
                try (var statement = fresh.createStatement()) {
                    statement.execute(Files.readString(file));
                }
                fresh.commit();
            }
            for (var one : VALID.get("destinations").properties()) {
                execute(fresh, "SELECT countersign.publish_destination(?, ?, ?, 1000000)",
                        one.getKey(), one.getKey(), one.getValue().asInt());
            }
            for (JsonNode one : VALID.get("contracts")) {
                execute(fresh, "SELECT countersign.publish_contract(?, ?, ?, ?, ?, ?::interval, ?, ?)",
                        one.get("contract").asString(), one.get("version").asInt(), one.get("destination").asString(),
                        one.get("aggregate").asString(), one.get("ordering").asString().equals("aggregate"),
                        one.get("requeue_horizon").asString(), one.get("sensitivity").asString(),
                        one.get("schema").asString());
            }
            execute(fresh, "CREATE TABLE orders (id text PRIMARY KEY, total numeric)");
            execute(fresh, "GRANT ALL ON orders TO countersign_business");
            fresh.commit();
        }
    }

    @AfterAll
    static void remove() throws SQLException {
        execute(admin, "DROP DATABASE " + NAME + " WITH (FORCE)");
        admin.close();
    }

    @BeforeEach
    void begin() throws SQLException {
        connection = connect(NAME, Map.of());
        connection.setAutoCommit(false);
    }

    @AfterEach
    void undo() throws SQLException {
        connection.rollback();
        for (String table : List.of("orders", "countersign.outbox_event", "countersign.outbox_waiting")) {
            execute(connection, "DELETE FROM " + table);
        }
        connection.commit();
        connection.close();
    }

    /** Orders and events. */
    private static List<Integer> left() throws SQLException {
        try (var fresh = connect(NAME, Map.of()); var statement = fresh.createStatement()) {
            var rows = statement.executeQuery(
                    "SELECT (SELECT count(*) FROM orders), (SELECT count(*) FROM countersign.outbox_event)");
            rows.next();
            return List.of(rows.getInt(1), rows.getInt(2));
        }
    }

    /** Appends what a vector says. The hash is the client's own affair. */
    private String append(JsonNode given) throws SQLException {
        Outbox said = outbox;
        for (var option : OPTIONS.entrySet()) {
            if (given.has(option.getKey())) {
                said = option.getValue().apply(said, given.get(option.getKey()));
            }
        }
        return said.append(connection, given.get("contract").asString(), given.get("aggregate_id").asString(),
                given.get("sequence").asLong(), given.get("payload").asString());
    }

    @Test
    void storesTheGoldenTraceContext() throws SQLException {
        for (JsonNode one : golden("trace-context.json")) {
            String name = one.get("name").asString();
            Outbox traced = outbox.version(2)
                    .traceparent(one.at("/given/0").stringValue()).tracestate(one.at("/given/1").stringValue());
            traced.append(connection, "shop.order.placed", "a", Map.of("total", 1));
            outbox.appendMany(connection, List.of(traced.event("shop.order.placed", "a", Map.of("total", 1))));
            try (var statement = connection.createStatement()) {
                var rows = statement.executeQuery("SELECT traceparent, tracestate FROM countersign.outbox_event");
                for (int row = 0; row < 2; row++) {
                    assertTrue(rows.next(), name);
                    assertEquals(one.at("/stored/0").stringValue(), rows.getString(1), name);
                    assertEquals(one.at("/stored/1").stringValue(), rows.getString(2), name);
                }
            }
            connection.rollback();
        }
    }

    static Stream<JsonNode> vectors() {
        return VALID.get("vectors").valueStream();
    }

    @ParameterizedTest
    @MethodSource("vectors")
    void aValidAppendMakesItsBytes(JsonNode vector) throws SQLException {
        assertEquals(vector.at("/append/event_id").asString(), append(vector.get("append")));
        try (var statement = connection.createStatement()) {
            var rows = statement.executeQuery("""
                    SELECT convert_from(envelope_bytes, 'UTF8') AS envelope, partition_key_text AS key,
                           encode(envelope_sha256, 'hex') AS envelope_sha256, lane - first_lane AS partition, vouched
                      FROM countersign.outbox_event NATURAL JOIN countersign.outbox_contract
                           NATURAL JOIN countersign.outbox_destination""");
            rows.next();
            for (String name : List.of("envelope", "envelope_sha256", "key", "partition")) {
                assertEquals(vector.get(name).asString(), rows.getString(name));
            }
            assertTrue(rows.getBoolean("vouched"));
        }
    }

    static Stream<JsonNode> refused() {
        return INVALID.get("refused").valueStream().filter(one -> !one.get("append").has("schema_sha256"));
    }

    @ParameterizedTest
    @MethodSource("refused")
    void anInvalidAppendIsRefusedByName(JsonNode one) {
        String message = assertThrows(Refused.class, () -> append(one.get("append"))).getMessage();
        List<String> fields = one.get("fields").valueStream().map(JsonNode::asString).toList();
        // A client looks at the payload first.
        for (String field : fields.contains("payload") ? List.of("payload") : fields) {
            assertTrue(message.contains(field), message);
        }
    }

    static Stream<JsonNode> refusedBySchema() {
        return INVALID.get("refused_by_schema").valueStream();
    }

    @ParameterizedTest
    @MethodSource("refusedBySchema")
    void whatBreaksItsSchemaIsRefusedBeforeItIsSent(JsonNode one) {
        Refused refused = assertThrows(Refused.class, () -> append(one.get("append")));
        assertTrue(refused.findings.contains(one.get("finding").asString()), refused.getMessage());
        assertFalse(refused.getMessage().contains(one.get("value").asString()), refused.getMessage());
    }

    record Line(String article, int quantity) {}

    record OrderPlaced(
            UUID id, String customer, String total, List<Line> lines, @JsonProperty("created_at") Instant createdAt) {}

    @Test
    void aRowAndItsEventCommitTogether() throws Exception {
        var orderId = UUID.randomUUID();
        var total = new BigDecimal("42.50");

        var outbox = new Outbox(Path.of("messaging/contracts"));

        var lines = List.of(new Line("tea", 2));
        var placed = new OrderPlaced(orderId, "Zoë", total.toPlainString(), lines, Instant.now());

        // A service needs no right but to call the function.
        try (Connection connection = connect(NAME, Map.of("options", "-c role=countersign_business"))) {
            connection.setAutoCommit(false);
            try (var insert = connection.prepareStatement("INSERT INTO orders (id, total) VALUES (?, ?)")) {
                insert.setString(1, orderId.toString());
                insert.setBigDecimal(2, total);
                insert.executeUpdate();
            }
            outbox.append(connection, "shop.order.placed", orderId.toString(), 1, placed);
            connection.commit();
        }
        assertEquals(List.of(1, 1), left());
    }

    record Bad(String id, Object payload) {}

    static Stream<Bad> bad() {
        var good = Map.of("total", 1);
        return Stream.of(new Bad("a", Map.of("total", "42.50")), new Bad("a", Map.of("total", Double.NaN)),
                new Bad("a", "hunter2"), new Bad("a", null), new Bad("a", new Object()), new Bad(" a", good),
                new Bad(null, good), new Bad("a\0", good), new Bad("\ud83d", good),
                new Bad("a", Map.of("total", 1, "customer", "\ud83d")));
    }

    @ParameterizedTest
    @MethodSource("bad")
    void whoIgnoresARefusalCommitsNothing(Bad bad) throws SQLException {
        execute(connection, "INSERT INTO orders VALUES ('a')");
        var refused = assertThrows(SQLException.class,
                () -> outbox.version(2).append(connection, "shop.order.placed", bad.id, 1, bad.payload));
        assertFalse(refused.getMessage().contains("hunter2"), refused.getMessage());
        assertThrows(SQLException.class, () -> execute(connection, "INSERT INTO orders VALUES ('b')"));
        connection.commit();
        assertEquals(List.of(0, 0), left());
    }

    @Test
    void anOptionThatIsNullIsNotSaid() throws SQLException {
        outbox.version(2).occurredAt(null).tenantId(null).append(connection, "shop.order.placed", "a", "{\"total\":1}");
        connection.commit();
        assertEquals(List.of(0, 1), left());
    }

    @Test
    void hidesNamesThatMayBeData() throws SQLException {
        for (String name : List.of("ada@example.org", "DE89370400440532013000", "a\nb", "x".repeat(65))) {
            var refused = assertThrows(Refused.class, () -> outbox.version(2).append(
                    connection, "shop.order.placed", "a", Map.of("total", 1, name, 1)));
            assertEquals(List.of("payload/*: additionalProperties"), refused.findings);
            connection.rollback();
        }
    }

    @Test
    void theRefusalSaysContractPointerAndRule() {
        var refused = assertThrows(Refused.class, () -> outbox.version(2).append(
                connection, "shop.order.placed", "a", "{\"total\":\"42.50\",\"c/o\":1}"));
        assertEquals("shop.order.placed is refused: payload/total: type number; payload/c~1o: additionalProperties",
                refused.getMessage());
    }

    @Test
    void aFreezeAndARepetitionAreToldApart() throws SQLException {
        var numbers = Map.of("total", new BigDecimal("12345678901234567890.50"));
        outbox.version(2).append(connection, "shop.order.placed", "a", 1, numbers);
        outbox.version(2).append(connection, "shop.order.placed", "a", numbers);
        connection.commit();
        var again = assertThrows(SQLException.class,
                () -> outbox.version(2).append(connection, "shop.order.placed", "a", 1, numbers));
        assertEquals("23505", again.getSQLState());
        connection.rollback();
        execute(connection, "UPDATE countersign.outbox_gate SET admission = 'FROZEN'");
        var frozen = assertThrows(SQLException.class,
                () -> outbox.version(2).append(connection, "shop.order.placed", "a", numbers));
        assertEquals("CS002", frozen.getSQLState());
    }

    @Test
    void aConnectionThatWouldCommitTheRowAloneIsRefused() throws SQLException {
        try (Connection business = connect(NAME, Map.of("autosave", "always"))) {
            for (String setting : List.of("setAutoCommit", "autosave")) {
                var refused = assertThrows(SQLException.class,
                        () -> outbox.version(2).append(business, "shop.order.placed", "a", Map.of("total", 1)));
                assertTrue(refused.getMessage().contains(setting), refused.getMessage());
                business.setAutoCommit(false);
            }
        }
    }

    @Test
    void anAddressIsWhatConsumersTakeForOne(@TempDir Path folder) throws Exception {
        Files.writeString(folder.resolve("customer.v1.schema.json"),
                "{\"properties\":{\"email\":{\"type\":\"string\",\"format\":\"email\"}}}");
        var outbox = new Outbox(folder);
        var findings = Map.of("ops@mail.internal", "contract: not published in this database",
                "zoë@example.com", "payload/email: format email", "ada@bücher.de", "payload/email: format email");
        for (var one : findings.entrySet()) {
            var refused = assertThrows(Refused.class,
                    () -> outbox.append(connection, "customer", "a", Map.of("email", one.getKey())));
            assertEquals(List.of(one.getValue()), refused.findings, one.getKey());
            connection.rollback();
        }
    }

    @Test
    void aSchemaIsReadAsItWasPublishedOrRefusedAtTheStart(@TempDir Path folder) throws Exception {
        String name = "shop.order.placed.v2.schema.json";
        Files.writeString(folder.resolve(name), Files.readString(CONTRACTS.resolve(name)).replace("\n", "\r\n"));
        new Outbox(folder).version(2).append(connection, "shop.order.placed", "a", Map.of("total", 1));
        Files.writeString(folder.resolve(name), "{\"properties\":{\"a\":{\"pattern\":\"(a\"}}}");
        assertTrue(assertThrows(IOException.class, () -> new Outbox(folder)).getMessage().contains(name));
    }
}
