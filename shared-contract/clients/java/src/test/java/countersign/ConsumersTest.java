package countersign;

import static countersign.GuideTest.ORDER_PLACED;
import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.sun.net.httpserver.HttpServer;
import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Base64;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import java.util.function.Predicate;
import java.util.function.ToLongFunction;
import java.util.logging.Logger;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.CommitFailedException;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.RebalanceInProgressException;
import org.apache.kafka.common.errors.RetriableException;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.common.serialization.Deserializer;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.dao.DataIntegrityViolationException;
import org.springframework.dao.DuplicateKeyException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Consumers of what the real relay sends: kafka-clients in every wire format, and a webhook receiver. */
class ConsumersTest {
    private static final String BROKERS = System.getenv("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP");
    private static final List<String> FORMATS = List.of("envelope", "payload", "cloudevents", "cloudevents-structured");
    private static final String SECRET = "whsec_" + Base64.getEncoder().encodeToString(
            UUID.randomUUID().toString().getBytes(UTF_8));

    private final Logger log = Logger.getAnonymousLogger();
    private DataSource dataSource;
    private JdbcTemplate jdbc;
    private SpringInbox inbox;
    private Consumer<Event> handler = event -> jdbc.update("INSERT INTO shipments VALUES (?)", event.aggregateId());
    private Handlers handlers = allHandlers();
    private KafkaProducer<byte[], byte[]> producer;
    private String deadLetterTopic;

    @Test
    void deduplicatesAValueThatTheApplicationDecodes(@TempDir Path directory) throws Exception {
        record Order(String id) {}
        Deserializer<Order> deserializer = (topic, value) -> new Order("order" + value[5]);
        var encoded = new ConsumerRecord<>("orders", 0, 0, "key", new byte[] {0, 0, 0, 0, 1, -1});
        try (var database = Database.withContract(directory)) {
            dataSource = database.pool;
            jdbc = database.jdbc;
            inbox = new SpringInbox(new Inbox("billing"), new DataSourceTransactionManager(dataSource));
            jdbc.execute("CREATE TABLE shipments (id text)");
            for (var record : List.of(encoded, encoded)) {
                Order order = deserializer.deserialize(record.topic(), record.headers(), record.value());
                Event event = new Event(order.id(), record.value());
                inbox.handle(event, () -> jdbc.update("INSERT INTO shipments VALUES (?)", order.id()));
            }
            assertEquals(List.of("order-1"), jdbc.queryForList("TABLE shipments", String.class));
        }
    }

    private record Request(byte[] body, Map<String, List<String>> headers) {}

    private void handleWebhook(byte[] body, Map<String, List<String>> headers) throws Exception {
        Handlers handlers = new Handlers().on(ORDER_PLACED, (connection, event) ->
                jdbc.update("INSERT INTO bills VALUES (?)", event.payload().total()));

        WebhookResponse response = inbox.handleWebhook(SECRET, headers, body, handlers);
        assertEquals(200, response.status(), response.text());
    }

    /** Only some tests publish the contracts of the other formats. */
    private Handlers allHandlers() {
        Handlers all = new Handlers();
        for (String name : Stream.concat(FORMATS.stream().map(ConsumersTest::contract), Stream.of("shop.order.erased")).toList()) {
            all = all.on(name, (connection, event) -> handler.accept(event.received().event())).external(name);
        }
        return all;
    }

    private static final Duration PARENT_WAIT = Duration.ofMinutes(5);
    private final Map<String, Instant> orphanedSince = new HashMap<>();

    private boolean parentMayArrive(Exception error, String source) {
        return "23503".equals(Inbox.sqlState(error))
                && orphanedSince.computeIfAbsent(source, first -> Instant.now()).plus(PARENT_WAIT).isAfter(Instant.now());
    }

    private void handle(ConsumerRecord<byte[], byte[]> record, String source) throws ExecutionException, InterruptedException {
        try {
            inbox.handle(KafkaEvents.received(record), handlers);
        } catch (RuntimeException error) {
            if (!Inbox.isPermanentFailure(error) || parentMayArrive(error, source)) {
                throw error;
            }
            var letter = new ProducerRecord<>(deadLetterTopic, null, record.key(), record.value(), List.of(record.headers().toArray()));
            letter.headers().add("dead-letter-source", source.getBytes(UTF_8))
                    .add("dead-letter-reason", error.getClass().getSimpleName().getBytes(UTF_8));
            producer.send(letter).get();
            log.warning("dead-lettered " + source + ": " + error.getClass().getSimpleName());
        }
    }

    private void subscribe(KafkaConsumer<byte[], byte[]> consumer, String topic) {
        inbox.checkHandlers(dataSource, handlers);
        consumer.subscribe(List.of(topic));
    }

    private void poll(KafkaConsumer<byte[], byte[]> consumer) throws InterruptedException {
        var records = consumer.poll(Duration.ofSeconds(1));
        for (var partition : records.partitions()) {
            for (var record : records.records(partition)) {
                String source = record.topic() + "/" + record.partition() + "/" + record.offset();
                try {
                    handle(record, source);
                    orphanedSince.remove(source);
                } catch (RuntimeException | ExecutionException error) {
                    log.warning("will retry " + source + ": " + error);
                    consumer.seek(partition, record.offset()); // the commit below then stops before this record
                    Thread.sleep(1000);
                    break;
                }
            }
        }
        try {
            consumer.commitSync();
        } catch (CommitFailedException | RebalanceInProgressException | RetriableException error) {
            log.warning("cannot commit offsets: " + error); // the inbox ignores a redelivery
        }
    }

    private static KafkaConsumer<byte[], byte[]> consumer(String group) {
        return new KafkaConsumer<>(Map.of("bootstrap.servers", BROKERS, "group.id", group, "enable.auto.commit", false,
                "auto.offset.reset", "earliest"), new ByteArrayDeserializer(), new ByteArrayDeserializer());
    }

    private void consumeUntil(String topic, Predicate<KafkaConsumer<?, ?>> condition) throws Exception {
        try (var consumer = consumer(topic)) {
            subscribe(consumer, topic);
            Database.waitUntil(() -> {
                poll(consumer);
                return condition.test(consumer);
            });
        }
    }

    static String envelope(String id, String aggregate) {
        return "{\"eventId\":\"%s\",\"contractId\":\"shop.order.placed\",\"aggregate\":{\"id\":\"%s\"},\"payload\":{}}".formatted(id, aggregate);
    }

    @Test
    void theRecipeDeadLettersPoisonMessagesAndRetriesTemporaryFailures(@TempDir Path directory) throws Exception {
        withTopics(directory, (database, topic) -> consumePoisonMessages(topic));
    }

    @Test
    void theRecipeRefusesAMisspelledHandlerBeforeItSubscribes(@TempDir Path directory) throws Exception {
        try (var database = Database.withContract(directory); var consumer = consumer("unused")) {
            dataSource = database.pool;
            inbox = new SpringInbox(new Inbox("billing"), new DataSourceTransactionManager(dataSource));
            handlers = new Handlers().on("shop.order.plcaed", (connection, event) -> {});

            assertThrows(HandlerMismatch.class, () -> subscribe(consumer, "unused"));
            assertEquals(Set.of(), consumer.subscription());
        }
    }

    private interface Scenario {
        void run(Database database, String topic) throws Exception;
    }

    private void withTopics(Path directory, Scenario scenario) throws Exception {
        String topic = "client-java-" + UUID.randomUUID();
        List<String> topics = List.of(topic, topic + "-rejecting", topic + "-dead-letters");
        var bytes = new ByteArraySerializer();
        try (var admin = Admin.create(Map.of("bootstrap.servers", BROKERS));
                var opened = new KafkaProducer<>(Map.of("bootstrap.servers", BROKERS), bytes, bytes);
                var database = Database.withContract(directory)) {
            admin.createTopics(topics.stream().map(name -> new NewTopic(name, 1, (short) 1).configs(
                    name.endsWith("rejecting") ? Map.of("max.message.bytes", "1") : Map.of())).toList()).all().get();
            try {
                Database.waitUntil(() -> admin.listTopics().names().get().containsAll(topics));
                producer = opened;
                dataSource = database.pool;
                jdbc = database.jdbc;
                inbox = new SpringInbox(new Inbox("billing"), new DataSourceTransactionManager(dataSource));
                deadLetterTopic = topic + "-dead-letters";
                scenario.run(database, topic);
            } finally {
                admin.deleteTopics(topics).all().get();
            }
        }
    }

    @Test
    void theRecipeRetriesAfterACaughtUniqueViolation(@TempDir Path directory) throws Exception {
        withTopics(directory, (database, topic) -> {
            jdbc.execute("CREATE TABLE customers (id text PRIMARY KEY)");
            Consumer<Event> ship = handler;
            handler = ship.andThen(event -> {
                try {
                    jdbc.update("INSERT INTO customers VALUES ('ada')");
                } catch (DuplicateKeyException known) {
                    // This is the mistake under test.
                }
            });
            assertBlockedUntilFixed(topic, 1, "HandlerTransactionException", () -> handler = ship);
        });
    }

    @Test
    void theRecipeRetriesAnAppendOfAnUnpublishedContract(@TempDir Path directory) throws Exception {
        withTopics(directory, (database, topic) -> {
            Files.writeString(database.contracts.resolve("shop.order.shipped.v1.schema.json"), Database.SCHEMA);
            var outbox = new Outbox(database.contracts);
            handler = handler.andThen(event -> outbox.append(dataSource, "shop.order.shipped", event.aggregateId(), "{}"));
            assertBlockedUntilFixed(topic, 0, DataIntegrityViolationException.class.getName(), () -> jdbc.queryForList(
                    "SELECT countersign.publish_contract("
                            + "'shop.order.shipped', 1, 'shop', 'order', true, '7 days', 'internal', ?)", Database.SCHEMA));
            assertEquals(5, jdbc.queryForObject("SELECT count(*) FROM countersign.outbox_event", Integer.class));
        });
    }

    @Test
    void theRecipeWaitsABoundedTimeForAMissingParent(@TempDir Path directory) throws Exception {
        withTopics(directory, (database, topic) -> {
            jdbc.execute("CREATE TABLE shipments (id text REFERENCES orders)");
            for (String id : List.of("late", "missing")) {
                producer.send(new ProducerRecord<>(topic, envelope("e-" + id, id).getBytes(UTF_8))).get();
            }
            List<String> warnings = new ArrayList<>();
            log.setFilter(entry -> !warnings.add(entry.getMessage().split(":")[0].replace(topic, "")));

            try (var consumer = consumer(topic)) {
                consumer.assign(List.of(new TopicPartition(topic, 0)));
                for (Runnable next : List.<Runnable>of(() -> {}, () -> jdbc.update("INSERT INTO orders VALUES ('late')"),
                        () -> orphanedSince.replaceAll((source, since) -> since.minus(PARENT_WAIT)))) {
                    next.run();
                    int before = warnings.size();
                    Database.waitUntil(() -> {
                        poll(consumer);
                        return warnings.size() > before;
                    });
                }
            }

            assertEquals(List.of("will retry /0/0", "will retry /0/1", "dead-lettered /0/1"), warnings);
            assertEquals(List.of("late"), jdbc.queryForList("TABLE shipments", String.class));
            assertEquals(Map.of(), orphanedSince);
        });
    }

    /** Of five records, only those before {@code blocked} are applied and acknowledged, and all are after the fix. */
    private void assertBlockedUntilFixed(String topic, int blocked, String error, Runnable fix) throws Exception {
        jdbc.execute("CREATE TABLE shipments (id text, position serial)");
        var aggregates = List.of("a", "b", "c", "d", "e");
        for (String id : aggregates) {
            producer.send(new ProducerRecord<>(topic, envelope("e-" + id, id).getBytes(UTF_8))).get();
        }
        List<String> warnings = new ArrayList<>();
        log.setFilter(entry -> !warnings.add(entry.getMessage()));
        var partition = new TopicPartition(topic, 0);
        String shipments = "SELECT id FROM shipments ORDER BY position";
        try (var consumer = consumer(topic)) {
            consumer.assign(List.of(partition));
            Callable<Long> pollAndReadOffset = () -> {
                poll(consumer);
                var committed = consumer.committed(Set.of(partition)).get(partition);
                return committed == null ? 0 : committed.offset();
            };
            Database.waitUntil(() -> pollAndReadOffset.call() == aggregates.size() || !warnings.isEmpty());
            assertEquals(aggregates.subList(0, blocked), jdbc.queryForList(shipments, String.class));
            assertEquals(blocked, consumer.committed(Set.of(partition)).get(partition).offset(), "committed offset");
            assertTrue(warnings.get(0).contains(error), warnings.get(0));

            fix.run();
            Database.waitUntil(() -> pollAndReadOffset.call() == aggregates.size());
            assertEquals(aggregates, jdbc.queryForList(shipments, String.class));
        }
    }

    private void consumePoisonMessages(String topic) throws Exception {
        // The first attempt to insert "b" loses its connection.
        jdbc.execute("""
                CREATE SEQUENCE attempts;
                CREATE TABLE shipments (id text CHECK (id <> 'hunter2'), position serial, CHECK (CASE
                    WHEN id <> 'b' THEN true WHEN nextval('attempts') > 1 THEN true
                    ELSE pg_terminate_backend(pg_backend_pid()) AND pg_sleep(60) IS NULL END))""");
        var values = List.of(envelope("e-1", "a"), envelope("e-2", "hunter2"), "hunter2", envelope("e-1", "other"),
                envelope("e-3", "\\u0000"), envelope("e-5", "b"), envelope("e-1", "a"), envelope("e-6", "c"));
        for (String value : values) {
            var record = new ProducerRecord<>(topic, "key".getBytes(UTF_8), value.getBytes(UTF_8));
            record.headers().add("origin", "test".getBytes(UTF_8));
            producer.send(record).get();
        }
        List<String> warnings = new ArrayList<>();
        log.setFilter(entry -> !warnings.add(entry.getMessage()));
        var partition = new TopicPartition(topic, 0);
        ToLongFunction<KafkaConsumer<?, ?>> offset = consumer -> consumer.committed(Set.of(partition)).get(partition).offset();

        deadLetterTopic = topic + "-rejecting";
        consumeUntil(topic, consumer -> warnings.stream().filter(line -> line.contains(topic + "/0/1:")).count() >= 2);
        try (var observer = consumer(topic)) {
            assertEquals(1, offset.applyAsLong(observer));
        }
        assertEquals(List.of("a"), jdbc.queryForList("SELECT id FROM shipments", String.class));

        deadLetterTopic = topic + "-dead-letters";
        consumeUntil(topic, consumer -> offset.applyAsLong(consumer) == values.size());
        assertEquals(List.of("a", "b", "c"), jdbc.queryForList("SELECT id FROM shipments ORDER BY position", String.class));
        assertEquals(2, jdbc.queryForObject("SELECT last_value FROM attempts", Long.class));
        var reasons = List.of(
                "DataIntegrityViolationException", "MalformedEvent", "IdentityCollision", "DataIntegrityViolationException");
        List<String> letters = new ArrayList<>();
        try (var consumer = consumer(deadLetterTopic)) {
            consumer.assign(List.of(new TopicPartition(deadLetterTopic, 0)));
            Database.waitUntil(() -> {
                for (var letter : consumer.poll(Duration.ofMillis(100))) {
                    var parts = new ArrayList<>(List.of(letter.key(), letter.value()));
                    letter.headers().forEach(header -> parts.add(header.value()));
                    letters.add(String.join(" ", parts.stream().map(part -> new String(part, UTF_8)).toList()));
                }
                return letters.size() >= reasons.size();
            });
        }
        assertEquals(IntStream.rangeClosed(1, reasons.size())
                .mapToObj(at -> "key %s test %s/0/%d %s".formatted(values.get(at), topic, at, reasons.get(at - 1))).toList(), letters);
        assertEquals(reasons.size(), warnings.stream().filter(line -> line.startsWith("dead-lettered")).count());
        assertFalse(warnings.toString().contains("hunter2"), warnings.toString());
    }

    @Test
    void relayedEventsAreAppliedOnce(@TempDir Path directory) throws Exception {
        var request = new CompletableFuture<Request>();
        var server = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
        server.createContext("/", exchange -> {
            Map<String, List<String>> headers = new HashMap<>();
            exchange.getRequestHeaders().forEach((name, values) -> headers.put(name.toLowerCase(), values));
            request.complete(new Request(exchange.getRequestBody().readAllBytes(), headers));
            exchange.sendResponseHeaders(204, -1);
            exchange.close();
        });
        server.start();
        String prefix = "client-java-" + UUID.randomUUID() + "-";
        List<String> topics = FORMATS.stream().map(format -> prefix + format).toList();
        String profile = Database.PROFILE + """
                [subscriptions.%sbilling]
                destination = "payload"
                contracts = ["shop.order.placed"]
                url = "http://127.0.0.1:%d/events"
                secret = "secret://env/BILLING_SECRET"
                """.formatted(prefix, server.getAddress().getPort());
        for (String format : FORMATS) {
            profile += "[destinations.%s]\ntopic = \"%s\"\nformat = \"%1$s\"\ncompaction = \"allowed\"\n"
                    .formatted(format, prefix + format);
        }
        try (var admin = Admin.create(Map.of("bootstrap.servers", BROKERS));
                var database = new Database(directory, profile)) {
            admin.createTopics(topics.stream().map(name -> new NewTopic(name, 1, (short) 1)).toList()).all().get();
            try {
                Database.waitUntil(() -> admin.listTopics().names().get().containsAll(topics));
                relayAndConsume(database, topics, request);
            } finally {
                admin.deleteTopics(topics).all().get();
            }
        } finally {
            server.stop(0);
        }
    }

    private void relayAndConsume(Database database, List<String> topics, CompletableFuture<Request> request)
            throws Exception {
        Map<String, String> settings = new HashMap<>(Map.of("shop.order.erased", "'envelope'\ntombstone = true"));
        FORMATS.forEach(format -> settings.put(contract(format), "'" + format + "'"));
        String sample = Files.readString(database.sampleContracts().resolve("shop.order.placed.v1.schema.json"));
        for (var one : settings.entrySet()) {
            Files.writeString(database.contracts.resolve(one.getKey() + ".v1.toml"),
                    "aggregate = 'order'\ndestination = " + one.getValue());
            Files.writeString(database.contracts.resolve(one.getKey() + ".v1.schema.json"),
                    one.getKey().endsWith("erased") ? Database.SCHEMA : sample);
        }
        Database.succeed(withSecret(database.command("contracts publish")));
        dataSource = database.pool;
        jdbc = database.jdbc;
        inbox = new SpringInbox(new Inbox("billing"), new DataSourceTransactionManager(dataSource));
        jdbc.execute("CREATE TABLE bills (total numeric); CREATE TABLE shipments (id text)");

        var outbox = new Outbox(database.contracts);
        Map<String, String> expected = new HashMap<>();
        new TransactionTemplate(new DataSourceTransactionManager(dataSource)).executeWithoutResult(status -> {
            for (String format : FORMATS) {
                expected.put(outbox.tenantId("acme").append(dataSource, contract(format), format, GuideTest.SAMPLE),
                        contract(format) + " 1 " + format + " acme " + Json.MAPPER.writeValueAsString(GuideTest.SAMPLE));
            }
            expected.put(outbox.append(dataSource, "shop.order.erased", "erased", "{}"),
                    "shop.order.erased 1 erased null null");
        });
        Process relay = withSecret(database.command("serve")).redirectErrorStream(true)
                .redirectOutput(database.directory.resolve("relay.log").toFile()).start();
        try (var consumer = consumer(topics.get(0))) {
            var partitions = topics.stream().map(topic -> new TopicPartition(topic, 0)).toList();
            consumer.assign(partitions);
            Map<String, String> seen = new HashMap<>();
            Database.waitUntil(() -> {
                for (var record : consumer.poll(Duration.ofMillis(100))) {
                    Event e = KafkaEvents.from(record);
                    assertEquals(record.timestamp(), e.writtenAt().toEpochMilli());
                    seen.put(e.id(), "%s %s %s %s %s".formatted(
                            e.contract(), e.version(), e.aggregateId(), e.tenantId(), e.payload()));
                }
                return seen.size() == expected.size();
            });
            assertEquals(expected, seen);

            var ends = consumer.endOffsets(partitions);
            for (int delivery = 0; delivery < 2; delivery++) {
                consumer.seekToBeginning(partitions);
                Database.waitUntil(() -> {
                    poll(consumer);
                    return partitions.stream().allMatch(one -> consumer.position(one) >= ends.get(one));
                });
            }
            assertEquals(List.of("cloudevents", "cloudevents-structured", "envelope", "erased", "payload"),
                    jdbc.queryForList("SELECT id FROM shipments ORDER BY id", String.class));

            // The webhook carries an event that Kafka delivered too, as if to another consumer.
            jdbc.execute("DELETE FROM countersign.inbox_receipt");
            Request received = request.get(120, TimeUnit.SECONDS);
            handleWebhook(received.body, received.headers);
            handleWebhook(received.body, received.headers);
            assertEquals(List.of("19.90"), jdbc.queryForList("SELECT total FROM bills", String.class));

            var largest = new TestWebhook("shop.order.placed", "large", Map.of("total", "1", "customer", "x".repeat(1_048_588)));
            handleWebhook(largest.body(), largest.headers(SECRET));
            assertEquals(2, jdbc.queryForObject("SELECT count(*) FROM bills", Integer.class));
        } finally {
            relay.destroyForcibly().waitFor();
        }
    }

    /** The webhook's format has the contract of the guide's handler. */
    private static String contract(String format) {
        return format.equals("payload") ? ORDER_PLACED.contract() : "shop." + format.replace("cloudevents-", "") + ".placed";
    }

    private static ProcessBuilder withSecret(ProcessBuilder command) {
        command.environment().put("BILLING_SECRET", SECRET);
        return command;
    }

    private static ConsumerRecord<String, Object> record(Object value, String header, String text) {
        var record = new ConsumerRecord<String, Object>("topic", 0, 0, null, value);
        record.headers().add(header, text.getBytes(UTF_8)).add("reason", null);
        return record;
    }

    @Test
    void readsRecordsOfOtherProducers() {
        Event event = KafkaEvents.from(record("{\"total\":12345678901234567890.5}", "id", "debezium-1"));
        assertEquals("debezium-1", event.id());
        assertEquals("12345678901234567890.5", event.payload().get("total").decimalValue().toPlainString());
        assertFalse(event.toString().contains("total"));
    }

    @Test
    void aWrongArgumentIsNotAMalformedEvent() {
        assertThrows(IllegalArgumentException.class, () -> KafkaEvents.from(record(Map.of(), "id", "e-1")));
        assertThrows(NullPointerException.class, () -> KafkaEvents.from(null));
        assertThrows(NullPointerException.class, () -> Event.fromWebhook(null));
    }

    @Test
    void rejectsMalformedEventsWithoutQuotingThem() {
        List<Runnable> parsers = new ArrayList<>();
        for (var record : List.of(record("{\"secret\":1}", "a", "b"), record("secret", "id", "e-1"),
                record(null, "a", "b"), record("[\"secret\"]", "content-type", "application/cloudevents+json"))) {
            parsers.add(() -> KafkaEvents.from(record));
        }
        for (String body : List.of("", "[]", "{}", "secret", "{\"aggregate\":{\"id\":\"a\"},\"payload\":{}}")) {
            parsers.add(() -> Event.fromWebhook(body.getBytes(UTF_8)));
        }
        for (Runnable parser : parsers) {
            assertFalse(assertThrows(InboxException.MalformedEvent.class, parser::run).getMessage().contains("secret"));
        }
    }
}
