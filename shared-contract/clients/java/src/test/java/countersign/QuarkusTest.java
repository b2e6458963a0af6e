package countersign;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Path;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.FutureTask;
import java.util.regex.Pattern;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;

/** The Quarkus guide's code in a real application, with the contract that {@code countersign init} writes. */
@Tag("extended")
class QuarkusTest {
    private static final String TOPIC = "client-java-" + UUID.randomUUID();
    private static final String DEAD_LETTERS = TOPIC + "-dlt";
    private static final Map<String, Object> KAFKA = Map.of(
            "bootstrap.servers", System.getenv("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP"), "auto.offset.reset", "earliest");
    private static final String RECEIPTS = "SELECT event_id FROM countersign.inbox_receipt ORDER BY event_id";
    private static final String SHIPMENTS = "SELECT event FROM shipments ORDER BY position";
    private static final String EVENTS = "SELECT convert_from(envelope_bytes, 'UTF8')::json #>> '{payload,total}'"
            + " FROM countersign.outbox_event ORDER BY position";

    private static Postgres postgres;
    private static Database database;
    private static Admin admin;
    private static QuarkusApplication application;

    @BeforeAll
    static void start(@TempDir Path directory) throws Exception {
        postgres = new Postgres();
        database = new Database(directory, Database.PROFILE + "destinations.shop-events.topic = 'shop.events'", postgres.start());
        try (Connection connection = database.pool.getConnection()) {
            connection.setAutoCommit(false);
            TestDatabase.prepare(connection, database.sampleContracts());
            connection.commit();
        }
        database.jdbc.execute("""
                CREATE TABLE shipments (id uuid PRIMARY KEY, event text CHECK (event <> 'rejected'), position serial, customer text,
                    parent text GENERATED ALWAYS AS (substring(event FROM 'orphan')) STORED REFERENCES orders);
                CREATE FUNCTION pause() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                    PERFORM pg_advisory_xact_lock(hashtext(NEW.event));
                    RETURN NEW;
                END $$;
                CREATE TRIGGER pause AFTER INSERT ON shipments FOR EACH ROW EXECUTE FUNCTION pause()""");

        admin = Admin.create(KAFKA);
        var rejectingTopic = new NewTopic(DEAD_LETTERS, 1, (short) 1).configs(Map.of("max.message.bytes", "1"));
        admin.createTopics(List.of(new NewTopic(TOPIC, 1, (short) 1), rejectingTopic)).all().get();
        application = new QuarkusApplication(database, TOPIC);
    }

    @BeforeEach
    void reset() {
        database.empty();
        database.jdbc.execute("DELETE FROM shipments; INSERT INTO orders VALUES ('a', 0)");
    }

    @AfterAll
    static void stop() throws Exception {
        application.kill();
        database.pool.close();
        postgres.remove();

        admin.deleteTopics(List.of(TOPIC, DEAD_LETTERS)).all().get();
        admin.close();
    }

    private static List<String> column(String query) {
        return database.jdbc.queryForList(query, String.class);
    }

    @ParameterizedTest
    @ValueSource(strings = {"direct", "exported", "observed"})
    void aRowCommitsOnlyWithItsEvent(String route) throws Exception {
        assertEquals(204, application.post("/orders/a/7/" + route));
        assertEquals(500, application.post("/orders/a/-1/" + route));

        assertEquals(List.of("7"), column("SELECT total FROM orders"));
        assertEquals(List.of("7.00"), column(EVENTS));
        if (route.equals("observed")) {
            assertTrue(application.log().contains("succeeded with 7"));
            assertFalse(application.log().contains("succeeded with -1"));
        }
    }

    @Test
    void anAfterSuccessObserverStoresItsEventAndLogsAnError() throws Exception {
        assertEquals(204, application.post("/orders/a/7/late"));

        assertEquals(List.of("7.00"), column(EVENTS));
        assertTrue(application.log().contains("TransactionPhase.BEFORE_COMPLETION"));
    }

    @Test
    void anAppendWaitsForThePanacheEntitysRowLock() throws Exception {
        var request = new FutureTask<>(() -> application.post("/orders/a/7/direct"));
        try (Connection writer = database.pool.getConnection()) {
            writer.setAutoCommit(false);
            Transactions.query(writer, "UPDATE orders SET total = 20 RETURNING id");
            new Thread(request).start();
            Database.awaitWaiter(writer, request);

            new Outbox(database.directory.resolve("sample")).append(writer, "shop.order.placed", "a", GuideTest.SAMPLE);
            writer.commit();
        }

        assertEquals(204, request.get());
        assertEquals(List.of("19.90", "7.00"), column(EVENTS));
    }

    @ParameterizedTest
    @CsvSource({"after-service, 0", "in-transaction, 0", "with-rollback-on, 0", "without-rollback-on, 0", "in-new-transaction, 0",
        "with-dont-rollback-on, 1", "after-caught-exception, 1", "beside-service, 0"})
    void aFailedDeliveryHasNoEffect(String route, int receipts) throws Exception {
        assertEquals(500, application.post("/deliveries/" + route));

        assertEquals(List.of(), column(SHIPMENTS));
        assertEquals(receipts, column(RECEIPTS).size());
    }

    @Test
    void aModelThatDoesNotMatchItsContractStopsTheApplicationBeforeItConsumes(@TempDir Path directory) throws Exception {
        String topic = TOPIC + "-mismatch";
        admin.createTopics(List.of(new NewTopic(topic, 1, (short) 1))).all().get();

        try (var withoutCustomers = Database.withContract(directory)) {
            withoutCustomers.sampleContracts();
            send(topic, List.of(envelope("e-1", "a")));
            String log = new QuarkusApplication(withoutCustomers, topic).logAtExit();

            assertTrue(log.contains("payload/customer: the schema has no such member"), log);
            assertEquals(0, committedOffset(topic));
        } finally {
            admin.deleteTopics(List.of(topic)).all().get();
        }
    }

    @Test
    void appliesEveryEventOnceThroughAKillAndADatabaseRestart() throws Exception {
        List<String> ids = IntStream.range(0, 60).mapToObj("e-%02d"::formatted).toList();
        List<String> good = ids.stream().map(id -> envelope(id, "a")).toList();
        List<String> bad = List.of("not JSON", envelope("rejected", "a"), envelope("e-00", "other"),
                envelope("orphan", "a"));
        List<String> records = Stream.of(good.subList(0, 50), bad, good).flatMap(List::stream).toList();

        try (Connection first = pauseAfterWriting("e-20"); Connection second = pauseAfterWriting("e-40")) {
            send(TOPIC, records);
            Database.awaitWaiter(first, new CompletableFuture<>());
            application.kill();
            Transactions.query(first, "SELECT pg_advisory_unlock_all()");

            application = new QuarkusApplication(database, TOPIC);
            Database.awaitWaiter(second, new CompletableFuture<>());
            postgres.stop();
        }

        awaitRetries("4\\d");
        postgres.start();
        database.pool.getHikariPoolMXBean().softEvictConnections();

        awaitRetries("50");
        assertTrue(committedOffset(TOPIC) <= 50, "a record was skipped without its dead letter");
        acceptDeadLetters();
        Database.waitUntil(() -> committedOffset(TOPIC) == records.size());

        assertEquals(ids, column(RECEIPTS));
        assertEquals(column(RECEIPTS), column(SHIPMENTS));
        assertEquals(List.of("Ada"), column("SELECT DISTINCT customer FROM shipments"));
        assertEquals(bad, deadLetters());
        awaitRetries("53"); // the orphan
    }

    private static String envelope(String id, String aggregate) {
        return """
                {"eventId": "%s", "contractId": "shop.order.placed", "payloadVersion": 1, "aggregate": {"id": "%s"},
                 "payload": {"customer": "Ada", "total": "19.90"}}""".formatted(id, aggregate);
    }

    /** The event's handler waits between its write and its commit for as long as this connection holds its lock. */
    private static Connection pauseAfterWriting(String event) throws SQLException {
        Connection connection = DriverManager.getConnection(database.url());
        Transactions.query(connection, "SELECT pg_advisory_lock(hashtext(?))", event);
        return connection;
    }

    private static void send(String topic, List<String> values) throws Exception {
        try (var producer = new KafkaProducer<>(KAFKA, new StringSerializer(), new StringSerializer())) {
            for (String value : values) {
                producer.send(new ProducerRecord<>(topic, "a", value)).get();
            }
        }
    }

    private static void awaitRetries(String offsetPattern) throws Exception {
        Pattern retry = Pattern.compile("will retry " + TOPIC + "/0/" + offsetPattern + ":");
        Database.waitUntil(() -> retry.matcher(application.log()).results().count() >= 3);
    }

    private static long committedOffset(String topic) throws Exception {
        var offset = admin.listConsumerGroupOffsets(topic).partitionsToOffsetAndMetadata().get().get(new TopicPartition(topic, 0));
        return offset == null ? 0 : offset.offset();
    }

    private static void acceptDeadLetters() throws Exception {
        var topic = new ConfigResource(ConfigResource.Type.TOPIC, DEAD_LETTERS);
        var removeLimit = new AlterConfigOp(new ConfigEntry("max.message.bytes", ""), AlterConfigOp.OpType.DELETE);
        admin.incrementalAlterConfigs(Map.of(topic, List.of(removeLimit))).all().get();
    }

    private static List<String> deadLetters() throws Exception {
        List<String> values = new ArrayList<>();
        try (var consumer = new KafkaConsumer<>(KAFKA, new StringDeserializer(), new StringDeserializer())) {
            var partition = new TopicPartition(DEAD_LETTERS, 0);
            consumer.assign(List.of(partition));
            long end = consumer.endOffsets(List.of(partition)).get(partition);

            Database.waitUntil(() -> {
                for (var letter : consumer.poll(Duration.ofMillis(100))) {
                    assertEquals("a", letter.key());
                    assertNotNull(letter.headers().lastHeader("dead-letter-source"));
                    values.add(letter.value());
                }
                return values.size() == end;
            });
        }
        return values;
    }
}
