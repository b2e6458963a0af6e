package countersign;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.fasterxml.jackson.annotation.JacksonAnnotationsInside;
import com.fasterxml.jackson.annotation.JsonIgnore;
import com.fasterxml.jackson.annotation.JsonIgnoreProperties;
import com.fasterxml.jackson.annotation.JsonRawValue;
import com.fasterxml.jackson.annotation.JsonValue;
import com.fasterxml.jackson.core.JsonGenerator;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.JsonSerializer;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.PropertyNamingStrategies.SnakeCaseStrategy;
import com.fasterxml.jackson.databind.SerializerProvider;
import com.fasterxml.jackson.databind.annotation.JsonDeserialize;
import com.fasterxml.jackson.databind.annotation.JsonNaming;
import com.fasterxml.jackson.databind.annotation.JsonSerialize;
import com.fasterxml.jackson.databind.ser.std.ToStringSerializer;
import java.io.IOException;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.math.BigDecimal;
import java.net.URI;
import java.nio.file.Path;
import java.sql.Connection;
import java.time.Duration;
import java.time.Instant;
import java.time.LocalDate;
import java.time.ZoneOffset;
import java.util.ArrayList;
import java.util.Date;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalInt;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.regex.Pattern;
import org.jooq.JSON;
import org.jooq.JSONB;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import tools.jackson.core.exc.StreamConstraintsException;
import tools.jackson.databind.PropertyNamingStrategies;
import tools.jackson.databind.json.JsonMapper;
import tools.jackson.databind.module.SimpleModule;

/** The bytes that are stored for a payload, under a contract that accepts any object. */
class SerializationTest {
    private static final ObjectMapper JACKSON_2 = new ObjectMapper();

    private static Database database;
    private static Outbox outbox;

    @BeforeAll
    static void start(@TempDir Path directory) throws Exception {
        database = Database.withContract(directory, "{\"type\": \"object\"}");
        outbox = new Outbox(database.contracts);
    }

    @AfterAll
    static void stop() {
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

    static class Mask extends JsonSerializer<Object> {
        @Override
        public void serialize(Object value, JsonGenerator generator, SerializerProvider provider) throws IOException {
            generator.writeString("****");
        }
    }

    @Retention(RetentionPolicy.RUNTIME)
    @JacksonAnnotationsInside
    @JsonSerialize(using = Mask.class)
    @interface Masked {}

    record Payment(@JsonSerialize(using = Mask.class) String card) {}

    @Test
    void rejectsAJackson2AnnotationThatWouldBeIgnored() throws Exception {
        record Bundled(@Masked String card) {}
        record Wrapped(@JsonValue @Masked String card) {}
        @JsonSerialize(contentUsing = Mask.class)
        class Cards extends ArrayList<String> {}
        @JsonSerialize(contentUsing = Mask.class)
        class CardsByName extends HashMap<String, String> {}
        @JsonSerialize(keyUsing = Mask.class)
        record Key(String card) {}
        class WithoutGetter {
            public int total;
            @Masked
            private String card;
        }
        var payment = new Payment("4111111111111111");

        for (Outbox one : List.of(outbox, new Outbox(database.contracts, new JsonMapper() {}))) {
            assertEquals(List.of("payload/0: " + Payment.class.getName() + " has Jackson 2 annotations that Jackson 3 ignores:"
                    + " @JsonSerialize"), findings(one, List.of(payment)));
        }
        for (Object value : List.of(new Bundled("1"), new Wrapped("1"), new Cards(), new CardsByName(), Map.of(new Key("1"), 1),
                new WithoutGetter(), new Line(2), Currency.EUR, Optional.of(payment))) {
            String finding = findings(outbox, Map.of("item", value)).get(0);
            assertTrue(finding.matches("payload/item.* has Jackson 2 annotations .*"), finding);
        }
        assertEquals("{\"card\":\"****\"}", stored(outbox.serializer(JACKSON_2::writeValueAsString), payment));
    }

    @Test
    void acceptsAJackson2AnnotationThatChangesNothing() throws Exception {
        @JsonSerialize
        record Marked(int total, @JsonIgnore @Masked String card) {}
        @JsonSerialize(as = Exact.class)
        record Exact(int total) {}
        var module = new SimpleModule().addSerializer(Currency.class, tools.jackson.databind.ser.std.ToStringSerializer.instance);
        var configured = new Outbox(database.contracts,
                JsonMapper.builder().propertyNamingStrategy(PropertyNamingStrategies.SNAKE_CASE).addModule(module).build());

        assertEquals("{\"total\":1}", stored(outbox, new Marked(1, "1")));
        assertEquals("{\"total\":1}", stored(outbox, new Exact(1)));
        assertEquals("{\"currency_code\":null}", stored(outbox, new ForBothVersions(null)));
        assertEquals("{\"currency_code\":\"EUR\"}", stored(configured, new ForBothVersions(Currency.EUR)));
        assertEquals("{\"unit_count\":2}", stored(configured, new Line(2)));
    }

    @Test
    void acceptsTheValueTypesOfTheJdk() throws Exception {
        var values = Map.of("values", List.of(UUID.randomUUID(), URI.create("a:b"), Locale.ROOT, Path.of("/a"), new Date(0), Duration.ZERO,
                LocalDate.EPOCH, ZoneOffset.UTC, java.util.Currency.getInstance("EUR"), new AtomicInteger(), new StringBuilder("a"),
                Optional.of(1), OptionalInt.of(1), Map.entry("a", 1), String.class, new int[] {1}, Pattern.compile("a"), TimeUnit.DAYS));

        assertEquals(new JsonMapper().writeValueAsString(values), stored(outbox, values));
    }

    static class Private {
        private final int total = 1;
    }

    @Test
    void rejectsAValueThatWouldBeWrittenWithoutItsData() {
        Map<Object, String> problems = Map.of(
                JSONB.valueOf("{}"), "has no getters", new Private(), "has no getters", new Private() {}, "has no getters",
                CompletableFuture.completedFuture(1), "is a future");

        problems.forEach((value, problem) -> {
            String cause = value.getClass().getName() + " " + problem;
            assertTrue(findings(outbox, value).get(0).startsWith("payload: " + cause), cause);
            assertTrue(findings(outbox, Map.of("item", value)).get(0).startsWith("payload/item: " + cause), cause);
        });
    }

    @Test
    void acceptsAClassThatHasNoDataToWrite() throws Exception {
        record Empty() {}
        record Ignored(@JsonIgnore int total) {}
        @JsonIgnoreProperties("total")
        record IgnoredByName(int total) {}
        record Raw(@JsonRawValue String item, JSON absent) {}

        for (Object payload : List.of(new Empty(), new Ignored(1), new IgnoredByName(1), new Object() {})) {
            assertEquals("{}", stored(outbox, payload));
        }
        assertEquals("{\"item\":[1],\"absent\":null}", stored(outbox, new Raw(JSONB.valueOf("[1]").data(), null)));
    }

    @Test
    void usesTheApplicationsSerializer() throws Exception {
        Outbox custom = outbox.serializer(JACKSON_2::writeValueAsString).tenantId("acme");
        assertEquals("{\"netTotal\":\"7\",\"lines\":[{\"unit_count\":2}]}", stored(custom, new Invoice(7, List.of(new Line(2)))));
        assertEquals("{ }", stored(custom, "{ }"));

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
