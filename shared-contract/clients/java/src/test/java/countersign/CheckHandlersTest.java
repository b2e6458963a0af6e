package countersign;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.fasterxml.jackson.annotation.JsonAlias;
import com.fasterxml.jackson.annotation.JsonAnySetter;
import com.fasterxml.jackson.annotation.JsonCreator;
import com.fasterxml.jackson.annotation.JsonFormat;
import com.fasterxml.jackson.annotation.JsonIgnore;
import com.fasterxml.jackson.annotation.JsonIgnoreProperties;
import com.fasterxml.jackson.annotation.JsonProperty;
import com.fasterxml.jackson.annotation.JsonSubTypes;
import com.fasterxml.jackson.annotation.JsonTypeInfo;
import com.fasterxml.jackson.annotation.JsonUnwrapped;
import countersign.TypedPayloadsTest.Transfer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.PropertyNamingStrategies;
import tools.jackson.databind.json.JsonMapper;

/** The start-up check of a set of handlers. */
@Timeout(60)
class CheckHandlersTest {
    record Placed(int total) {}

    record Misspelled(int totl) {}

    private static final Inbox INBOX = new Inbox("billing");
    private static final EventType<Misspelled> WRONG_MEMBER = new EventType<>("shop.order.placed", Misspelled.class);
    private static final EventType<Placed> WRONG_NAME = new EventType<>("shop.order.plcaed", Placed.class);
    private static final Handlers WRONG = handling(handling(new Handlers(), WRONG_MEMBER), WRONG_NAME);
    private static final String TOTAL = "{\"properties\": {\"total\": {}, \"note\": {}}}";

    private static Database database;

    @BeforeAll
    static void start(@TempDir Path directory) throws Exception {
        database = Database.withContract(directory);
    }

    @AfterAll
    static void stop() {
        database.close();
    }

    private static <T> Handlers handling(Handlers handlers, EventType<T> type) {
        return handlers.on(type, (connection, event) -> {});
    }

    private static Outbox folder(String schema) throws Exception {
        Files.writeString(database.contracts.resolve("a.b.v1.schema.json"), schema);
        return new Outbox(database.contracts);
    }

    /** The start of each finding. */
    private static List<String> places(Runnable check) {
        try {
            check.run();
            return List.of();
        } catch (HandlerMismatch mismatch) {
            return mismatch.findings.stream().map(finding -> finding.split(":")[0].replace("a.b.v1, ", "")).toList();
        }
    }

    private static List<String> places(Class<?> model, String schema) throws Exception {
        Handlers handlers = handling(new Handlers(), new EventType<>("a.b", model));
        // Unlike checkHandlers, this lets a failure of the check through.
        return handlers.reader().check(model, new SchemaView(Json.parse(schema))).stream().map(finding -> finding.split(":")[0]).toList();
    }

    @Test
    void reportsEveryFindingWithItsRemedyAndItsOptOut() throws Exception {
        try (var pool = database.pool(false); Connection connection = pool.getConnection()) {
            assertEquals(List.of(
                    "shop.order.plcaed: no such contract is published or given, so its handler may never run; correct the name, or call"
                            + " external(\"shop.order.plcaed\") on the handlers if the contract is another team's",
                    "shop.order.placed.v1, payload/totl: the schema has no such member, so that property of " + Misspelled.class.getName()
                            + " would stay unset; rename it to one of total, or annotate it with @JsonIgnore. To keep the model, call"
                            + " unchecked with its event type on the handlers"),
                    assertThrows(HandlerMismatch.class, () -> INBOX.checkHandlers(connection, WRONG)).findings);

            INBOX.checkHandlers(connection, WRONG.unchecked(WRONG_MEMBER).external(WRONG_NAME.contract()));
            assertEquals(2, places(() -> INBOX.checkHandlers(connection, WRONG.unchecked(WRONG_NAME).external(WRONG_MEMBER.contract()))).size());
            assertTrue(INBOX.handle(connection, new Event("after the check", new byte[0]), open -> {}));
        }
    }

    @Test
    void knowsTheGivenAndThePublishedContracts() throws Exception {
        Outbox contracts = folder(TOTAL);
        Handlers handlers = handling(handling(new Handlers(), new EventType<>("a.b", Misspelled.class)),
                new EventType<>("shop.order.placed", Misspelled.class, 2)).on("shop.order.sent", (connection, event) -> {});
        var spring = new SpringInbox(INBOX, new JdbcTransactionManager(database.pool));

        assertEquals(List.of("shop.order.sent", "payload/totl"), places(() -> spring.checkHandlers(database.pool, handlers, contracts)));
    }

    static class Fluent {
        public int total;
        private String note;

        public String note() {
            return note;
        }
    }

    @JsonTypeInfo(use = JsonTypeInfo.Id.DEDUCTION)
    @JsonSubTypes({@JsonSubTypes.Type(Debit.class), @JsonSubTypes.Type(Credit.class)})
    sealed interface Untagged {}

    record Debit(int total) implements Untagged {}

    record Credit(int total) implements Untagged {}

    @Test
    void findsThePropertiesThatWouldStayUnsetAtAnyDepth() throws Exception {
        record Model(List<Misspelled> lines, Map<String, Optional<Misspelled>> prices, Transfer transfer, Runnable note) {}

        assertEquals(List.of("payload/lines/*/totl", "payload/prices/*/totl", "payload/transfer/cents", "payload/note"), places(Model.class, """
                {"properties": {"lines": {"items": {"$ref": "#/$defs/line"}}, "note": {},
                                "prices": {"additionalProperties": {"oneOf": [{"$ref": "#/$defs/line"}, {"type": "null"}]}},
                                "transfer": {"properties": {"kind": {"const": "refund"}, "amount": {}}}},
                 "$defs": {"line": {"properties": {"total": {}}}}}"""));
        assertEquals(List.of("payload/note"), places(Fluent.class, TOTAL));
    }

    static class NoCreator {
        public int total;

        NoCreator(int first, int second) {}
    }

    @Test
    void findsAModelThatJacksonCannotReadWithoutASchema() throws Exception {
        for (Class<?> model : List.of(Untagged.class, NoCreator.class, TypedEventsTest.Hidden.class, TypedEventsTest.Nested.class)) {
            assertEquals(List.of("payload"), places(model, "null"), model.getName());
        }
    }

    static class Bean {
        public Instant note;
        private int total;

        public void setTotal(int total) {
            this.total = total;
        }

        public int total() {
            return total;
        }

        public int getDoubled() {
            return 2 * total;
        }
    }

    @Test
    void acceptsCorrectPrograms() throws Exception {
        record Empty() {}
        record Renamed(@JsonProperty("total") int cents, @JsonAlias("note") String text) {}
        record Ignoring(int total, @JsonIgnore String cache, @JsonProperty(access = JsonProperty.Access.READ_ONLY) String derived) {}
        @JsonIgnoreProperties("cache")
        record IgnoringByName(int total, String cache) {}
        record Flat(@JsonUnwrapped Placed placed, @JsonAnySetter Map<String, Object> rest) {}
        @JsonFormat(with = JsonFormat.Feature.ACCEPT_CASE_INSENSITIVE_PROPERTIES)
        record AnyCase(int toTal) {}
        record Delegating(int cents) {
            @JsonCreator(mode = JsonCreator.Mode.DELEGATING)
            static Delegating of(JsonNode node) {
                return new Delegating(node.size());
            }
        }
        record Loose(JsonNode total, Object note) {}
        record Tree(List<Tree> children) {}

        for (Class<?> model : List.of(Placed.class, Empty.class, Renamed.class, Ignoring.class, IgnoringByName.class, Flat.class,
                AnyCase.class, Delegating.class, Loose.class, Bean.class, Map.class, JsonNode.class)) {
            assertEquals(List.of(), places(model, TOTAL), model.getName());
        }
        for (String schema : List.of("{\"type\": \"object\"}", "{\"properties\": {\"a\": {}}, \"patternProperties\": {\"^tot\": {}}}",
                "{\"properties\": {\"a\": {}}, \"additionalProperties\": {\"type\": \"number\"}}",
                "{\"properties\": {\"a\": {}}, \"required\": [\"total\"]}", "{\"properties\": {\"a\": {}}, \"$ref\": \"#anchor\"}",
                "{\"allOf\": [{\"properties\": {\"a\": {}}}], \"if\": true, \"then\": {\"properties\": {\"total\": {}}}}")) {
            assertEquals(List.of(), places(Placed.class, schema), schema);
        }
        assertEquals(List.of(), places(Tree.class, "{\"properties\": {\"children\": {\"items\": {\"$ref\": \"#\"}}}}"));
        assertEquals(List.of(), places(Transfer.class, "{\"properties\": {\"kind\": {\"enum\": [\"gift\"]}}}"));

        record Line(int unitCount) {}
        var snakeCase = new Handlers(JsonMapper.builder().propertyNamingStrategy(PropertyNamingStrategies.SNAKE_CASE).build());
        INBOX.checkHandlers(database.pool, handling(snakeCase, new EventType<>("a.b", Line.class)), folder("{\"properties\": {\"unit_count\": {}}}"));
    }

    private static void offer() {
        database.jdbc.execute("""
                TRUNCATE countersign.inbox_request, countersign.inbox_consumption;
                SELECT countersign.offer_requests('billing', 0, NULL, '1 minute', '{system}', '{a}', '{shop.order.placed}', ARRAY[sha256('')],
                    '{NULL}', '{"{}"}',
                    ARRAY['{"eventId": "a", "contractId": "shop.order.placed", "payloadVersion": 1, "payload": {"totl": 7}}'::bytea]);
                UPDATE countersign.inbox_request SET expires_at = 'infinity'""");
    }

    @Test
    void aWorkerChecksItsModelsOnceTheDatabaseAnswers() {
        var attempts = new AtomicInteger();
        var recovering = new DelegatingDataSource(database.pool) {
            @Override
            public Connection getConnection() throws SQLException {
                if (attempts.incrementAndGet() == 1) {
                    throw new SQLException("the database is unavailable");
                }

                Connection connection = super.getConnection();
                if (attempts.get() == 2) {
                    String backend = Transactions.query(connection, "SELECT pg_backend_pid()");
                    database.jdbc.queryForList("SELECT pg_terminate_backend(" + backend + ", 30000)");
                }
                return connection;
            }
        };
        var spring = new SpringInbox(INBOX, new JdbcTransactionManager(database.pool));
        offer();

        for (var mismatch : List.of(assertThrows(HandlerMismatch.class, () -> INBOX.run(recovering, WRONG, 1)),
                assertThrows(HandlerMismatch.class, () -> spring.run(database.pool, WRONG, 1)))) {
            assertEquals(List.of("shop.order.placed.v1, payload/totl"), places(() -> { throw mismatch; }));
        }
        assertEquals(List.of(false), database.jdbc.queryForList("SELECT is_claimed FROM countersign.inbox_request", Boolean.class));
    }

    @Test
    void refusesNothingIfTheCheckFailsOrFindsNoContracts() throws Exception {
        Outbox contracts = folder(TOTAL);
        database.jdbc.execute("ALTER FUNCTION countersign.published_schemas RENAME TO hidden");
        try {
            INBOX.checkHandlers(database.pool, WRONG);
            assertEquals(List.of("shop.order.plcaed", "shop.order.placed.v1, payload/totl"),
                    places(() -> INBOX.checkHandlers(database.pool, WRONG, contracts)));

            database.jdbc.execute("CREATE FUNCTION countersign.published_schemas(json) RETURNS text LANGUAGE plpgsql AS 'BEGIN RAISE ''no''; END'");
            assertEquals(List.of("shop.order.placed.v1, payload/totl"), places(() -> INBOX.checkHandlers(database.pool, WRONG, contracts)));

            offer();
            var worker = new Thread(new FutureTask<>(() -> {
                INBOX.run(database.pool, WRONG, 1);
                return null;
            }));
            worker.start();
            Database.waitUntil(() -> !database.jdbc.queryForList("TABLE countersign.inbox_consumption").isEmpty());
            worker.interrupt();
            worker.join();
        } finally {
            database.jdbc.execute("DROP FUNCTION IF EXISTS countersign.published_schemas; ALTER FUNCTION countersign.hidden RENAME TO published_schemas");
        }
    }
}
