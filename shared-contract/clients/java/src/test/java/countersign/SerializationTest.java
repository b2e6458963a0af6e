package countersign;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.fasterxml.jackson.annotation.JsonRawValue;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.PropertyNamingStrategies.SnakeCaseStrategy;
import com.fasterxml.jackson.databind.annotation.JsonDeserialize;
import com.fasterxml.jackson.databind.annotation.JsonNaming;
import com.fasterxml.jackson.databind.annotation.JsonSerialize;
import com.fasterxml.jackson.databind.ser.std.ToStringSerializer;
import java.io.IOException;
import java.math.BigDecimal;
import java.nio.file.Path;
import java.sql.Connection;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.logging.Logger;
import org.jooq.JSON;
import org.jooq.JSONB;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import tools.jackson.core.exc.StreamConstraintsException;
import tools.jackson.databind.PropertyNamingStrategies;
import tools.jackson.databind.json.JsonMapper;
import tools.jackson.databind.module.SimpleModule;

/** The bytes that are stored for a payload, under a contract that accepts any object. */
class SerializationTest {
    private static final Logger LOG = Logger.getLogger("countersign");
    private static final List<String> WARNINGS = new ArrayList<>();
    private static final ObjectMapper JACKSON_2 = new ObjectMapper();

    private static Database database;
    private static Outbox outbox;

    @BeforeAll
    static void start(@TempDir Path directory) throws Exception {
        database = Database.withContract(directory, "{\"type\": \"object\"}");
        outbox = new Outbox(database.contracts);
        LOG.setFilter(record -> !WARNINGS.add(record.getMessage()));
    }

    @AfterEach
    void forgetWarnings() {
        WARNINGS.clear();
    }

    @AfterAll
    static void stop() {
        LOG.setFilter(null);
        database.close();
    }

    private static String stored(Outbox outbox, Object payload) throws Exception {
        try (Connection connection = database.pool.getConnection()) {
            connection.setAutoCommit(false);
            outbox.append(connection, "shop.order.placed", "a", payload);
            return Transactions.query(connection, "SELECT convert_from(envelope_bytes, 'UTF8')::json ->> 'payload'"
                    + " FROM countersign.outbox_event");
        }
    }

    @Test
    void writesAJackson2NodeAsItsJson() throws Exception {
        record Wrapper(JsonNode item, List<Object> more) {}
        JsonNode tea = JACKSON_2.readTree("{\"sku\":\"tea\"}");
        var decimal = JACKSON_2.getNodeFactory().numberNode(new BigDecimal("12345678901234567890.5"));
        for (Outbox one : List.of(outbox, new Outbox(database.contracts, new tools.jackson.databind.ObjectMapper()))) {
            assertEquals("{\"sku\":\"tea\"}", stored(one, tea));
            assertEquals("{\"item\":{\"sku\":\"tea\"},\"more\":[\"tea\",null,12345678901234567890.5]}",
                    stored(one, new Wrapper(tea, List.of(tea.get("sku"), tea.path("missing"), decimal))));
        }
        assertEquals(List.of(), WARNINGS);
    }

    @Test
    void keepsTheBytesOfTheApplicationsMapper() throws Exception {
        enum Size { LARGE }
        record Item(BigDecimal unitPrice, Instant soldAt, Size size, Optional<String> note, byte[] raw, JsonNode node) {}
        var item = new Item(new BigDecimal("1.10"), Instant.EPOCH, Size.LARGE, Optional.empty(), new byte[] {1},
                JACKSON_2.readTree("[1]"));
        var module = new SimpleModule().addSerializer(JsonNode.class, tools.jackson.databind.ser.std.ToStringSerializer.instance);
        var configured = JsonMapper.builder().propertyNamingStrategy(PropertyNamingStrategies.KEBAB_CASE)
                .addModule(module).build();
        var subclass = new JsonMapper() {
            @Override
            public String writeValueAsString(Object value) {
                return "{\"overridden\":true}";
            }
        };
        for (JsonMapper mapper : List.of(configured, subclass)) {
            assertEquals(mapper.writeValueAsString(item), stored(new Outbox(database.contracts, mapper), item));
        }
    }

    @JsonNaming(SnakeCaseStrategy.class)
    record Line(int unitCount) {}

    record Invoice(@JsonSerialize(using = ToStringSerializer.class) int netTotal, List<Line> lines) {}

    @JsonSerialize(using = ToStringSerializer.class)
    enum Currency { EUR }

    @JsonDeserialize
    @JsonNaming(SnakeCaseStrategy.class)
    @tools.jackson.databind.annotation.JsonNaming(PropertyNamingStrategies.SnakeCaseStrategy.class)
    record ForBothVersions(Currency currencyCode) {}

    @Test
    void warnsOncePerClassOfIgnoredAnnotations() throws Exception {
        for (Outbox one : List.of(outbox, outbox, new Outbox(database.contracts))) {
            assertEquals("{\"netTotal\":7,\"lines\":[{\"unitCount\":2}]}", stored(one, new Invoice(7, List.of(new Line(2)))));
            assertEquals("{\"currency_code\":\"EUR\"}", stored(one, new ForBothVersions(Currency.EUR)));
        }
        assertEquals(List.of("Currency @JsonSerialize", "Invoice @JsonSerialize", "Line @JsonNaming"), WARNINGS.stream()
                .map(warning -> warning.replaceAll(".*\\$(\\w+) has .* ignores: (@\\w+)\\..*", "$1 $2")).sorted().toList());
    }

    @Test
    void warnsOncePerClassThatIsWrittenWithoutItsData() throws Exception {
        record Empty() {}
        record Raw(@JsonRawValue String item) {}
        JSONB tea = JSONB.valueOf("{\"sku\":\"tea\"}");

        for (Outbox one : List.of(outbox, new Outbox(database.contracts))) {
            assertEquals("{}", stored(one, tea));
            assertEquals("{\"item\":{}}", stored(one, Map.of("item", JSON.valueOf("1"))));
            assertEquals("{}", stored(one, new Empty()));
        }
        assertEquals(tea.data(), stored(outbox, tea.data()));
        assertEquals("{\"item\":{\"sku\":\"tea\"}}", stored(outbox, new Raw(tea.data())));

        assertEquals(List.of("org.jooq.JSONB", "org.jooq.JSON"),
                WARNINGS.stream().map(warning -> warning.replaceAll("the payload class (\\S+) is written as.*", "$1")).toList());
    }

    @Test
    void usesTheApplicationsSerializer() throws Exception {
        Outbox custom = outbox.serializer(JACKSON_2::writeValueAsString).tenantId("acme");
        assertEquals("{\"netTotal\":\"7\",\"lines\":[{\"unit_count\":2}]}", stored(custom, new Invoice(7, List.of(new Line(2)))));
        assertEquals("{ }", stored(custom, "{ }"));
        assertEquals(List.of(), WARNINGS);

        assertEquals(List.of("payload: cannot be serialized (java.io.IOException)"), findings(outbox.serializer(payload -> {
            throw new IOException("hunter2");
        }), Map.of()));
        for (String invalid : new String[] {null, "", "hunter2"}) {
            String finding = findings(outbox.serializer(payload -> invalid), Map.of()).get(0);
            assertTrue(finding.startsWith("payload: ") && !finding.contains("hunter2"), finding);
        }
    }

    private static List<String> findings(Outbox outbox, Object payload) {
        return assertThrows(Refused.class, () -> stored(outbox, payload)).findings;
    }

    static class Lazy {
        public int getPrice() {
            throw new IllegalStateException("hunter2");
        }
    }

    @Test
    void namesThePropertyAndTheExceptionOfAFailingGetter() {
        assertEquals(List.of("payload/lines/1/price: cannot be serialized (java.lang.IllegalStateException)"),
                findings(outbox, Map.of("lines", List.of(1, new Lazy()))));
        assertEquals(List.of("payload/*/price: cannot be serialized (java.lang.IllegalStateException)"),
                findings(outbox, Map.of("ada@example.org", new Lazy())));
        List<Object> cycle = new ArrayList<>();
        cycle.add(Map.of("order", cycle));
        assertEquals(List.of("payload" + "/0/order".repeat(8) + ": cannot be serialized ("
                + StreamConstraintsException.class.getName() + ")"), findings(outbox, cycle));
    }
}
