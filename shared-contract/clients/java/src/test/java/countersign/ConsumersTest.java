package countersign;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.standardwebhooks.Webhook;
import com.sun.net.httpserver.HttpServer;
import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Base64;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import javax.sql.DataSource;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.Deserializer;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Consumers of what the real relay sends: kafka-clients in every wire format, and a webhook receiver. */
class ConsumersTest {
    private static final String BROKERS = System.getenv("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP");
    private static final List<String> FORMATS = List.of("envelope", "payload", "cloudevents", "cloudevents-structured");
    private static final String SECRET = "whsec_" + Base64.getEncoder().encodeToString(
            UUID.randomUUID().toString().getBytes(UTF_8));

    private final Inbox inbox = new Inbox("billing");
    private DataSource dataSource;
    private JdbcTemplate jdbc;
    private TransactionTemplate transactions;

    @Test
    void deduplicatesAValueThatTheApplicationDecodes(@TempDir Path directory) throws Exception {
        record Order(String id) {}
        Deserializer<Order> deserializer = (topic, value) -> new Order("order" + value[5]);
        var encoded = new ConsumerRecord<>("orders", 0, 0, "key", new byte[] {0, 0, 0, 0, 1, -1});
        try (var database = Database.withContract(directory)) {
            dataSource = database.pool;
            jdbc = database.jdbc;
            transactions = new TransactionTemplate(new DataSourceTransactionManager(dataSource));
            jdbc.execute("CREATE TABLE bills (id text)");
            for (var record : List.of(encoded, encoded)) {
                Order order = deserializer.deserialize(record.topic(), record.headers(), record.value());
                transactions.executeWithoutResult(status -> {
                    if (inbox.receive(dataSource, new Event(order.id(), record.value()))) {
                        jdbc.update("INSERT INTO bills VALUES (?)", order.id());
                    }
                });
            }
            assertEquals(List.of("order-1"), jdbc.queryForList("TABLE bills", String.class));
        }
    }

    private record Request(byte[] body, Map<String, List<String>> headers) {}

    private void handleWebhook(byte[] body, Map<String, List<String>> headers) throws Exception {
        new Webhook(SECRET).verify(new String(body, UTF_8), headers);
        Event event = Event.fromWebhook(body);
        transactions.executeWithoutResult(status -> {
            if (inbox.receive(dataSource, event)) {
                jdbc.update("INSERT INTO bills VALUES (?)", event.payload().get("total").asInt());
            }
        });
    }

    private void handleRecords(KafkaConsumer<byte[], byte[]> consumer) {
        for (var record : consumer.poll(Duration.ofSeconds(1))) {
            Event event = KafkaEvents.from(record);
            transactions.executeWithoutResult(status -> {
                if (inbox.receive(dataSource, event)) {
                    jdbc.update("INSERT INTO shipments VALUES (?)", event.aggregateId());
                }
            });
        }
        consumer.commitSync();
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
                contracts = ["shop.payload.placed"]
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
        for (var one : settings.entrySet()) {
            Files.writeString(database.contracts.resolve(one.getKey() + ".v1.toml"),
                    "aggregate = 'order'\ndestination = " + one.getValue());
            Files.writeString(database.contracts.resolve(one.getKey() + ".v1.schema.json"), Database.SCHEMA);
        }
        Database.succeed(withSecret(database.command("contracts publish")));
        dataSource = database.pool;
        jdbc = database.jdbc;
        transactions = new TransactionTemplate(new DataSourceTransactionManager(dataSource));
        jdbc.execute("CREATE TABLE bills (total integer); CREATE TABLE shipments (id text)");

        var outbox = new Outbox(database.contracts);
        Map<String, String> expected = new HashMap<>();
        transactions.executeWithoutResult(status -> {
            for (String format : FORMATS) {
                expected.put(outbox.tenantId("acme").append(dataSource, contract(format), format, new Shop.Placed(42)),
                        contract(format) + " 1 " + format + " acme {\"total\":42}");
            }
            expected.put(outbox.append(dataSource, "shop.order.erased", "erased", "{}"),
                    "shop.order.erased 1 erased null null");
        });
        Process relay = withSecret(database.command("serve")).redirectErrorStream(true)
                .redirectOutput(database.directory.resolve("relay.log").toFile()).start();
        var bytes = new ByteArrayDeserializer();
        try (var consumer = new KafkaConsumer<>(Map.of("bootstrap.servers", BROKERS, "group.id", topics.get(0),
                "enable.auto.commit", false, "auto.offset.reset", "earliest"), bytes, bytes)) {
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
                    handleRecords(consumer);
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
            assertEquals(List.of(42), jdbc.queryForList("SELECT total FROM bills", Integer.class));
        } finally {
            relay.destroyForcibly().waitFor();
        }
    }

    private static String contract(String format) {
        return "shop." + format.replace("cloudevents-", "") + ".placed";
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
