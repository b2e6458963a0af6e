package countersign;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** The relay writes to a topic that already has a Java producer and a Spring Kafka consumer. */
class ExistingTopicTest {
    private static final String BROKERS = System.getenv("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP");
    private static final int PARTITIONS = 7;

    private final String topic = "client-java-" + UUID.randomUUID();
    private final Admin admin = Admin.create(Map.of("bootstrap.servers", BROKERS));
    @TempDir
    private Path directory;
    private Database database;
    private Process relay;

    @BeforeEach
    void createTopic() throws Exception {
        admin.createTopics(List.of(new NewTopic(topic, PARTITIONS, (short) 1))).all().get();
        Database.waitUntil(() -> admin.listTopics().names().get().contains(topic));
    }

    @AfterEach
    void cleanUp() throws Exception {
        if (relay != null) {
            relay.destroyForcibly().waitFor();
        }
        if (database != null) {
            database.close();
        }
        try (admin) {
            admin.deleteTopics(List.of(topic)).all().get();
        }
    }

    @Test
    void keysKeepTheJavaProducersPartitions() throws Exception {
        var patterns = List.of("%d", "order-%d", "%d-größe-ß", "주문 %d", "%d📦");
        List<String> keys = IntStream.range(0, 1000).mapToObj(n -> patterns.get(n % 5).formatted(n)).toList();
        Map<String, Integer> expected = new HashMap<>();
        var text = new StringSerializer();
        try (var producer = new KafkaProducer<>(
                Map.of("bootstrap.servers", BROKERS, "max.in.flight.requests.per.connection", 1), text, text)) {
            var sends = keys.stream().map(key -> producer.send(new ProducerRecord<>(topic, key, "{}"))).toList();
            for (int i = 0; i < keys.size(); i++) {
                expected.put(keys.get(i), sends.get(i).get().partition());
            }
        }
        assertEquals(PARTITIONS, expected.values().stream().distinct().count());

        appendAndServe("partitioner = 'murmur2'", keys);
        var relayed = readRelayed(StringDeserializer.class.getName(), keys.size());
        expected.forEach((key, partition) -> assertEquals(partition, relayed.get(key).partition(), key));
    }

    @Test
    void springReadsAValidatedEventByItsTypeHeader() throws Exception {
        appendAndServe("[destinations.shop.headers]\n__TypeId__ = '{event-type}'", List.of("order-1"));
        // For Jackson 2 and Jackson 3.
        for (String deserializer : List.of("JsonDeserializer", "JacksonJsonDeserializer")) {
            var relayed = readRelayed("org.springframework.kafka.support.serializer." + deserializer, 1);
            assertEquals(new Shop.Placed(42), relayed.get("order-1").value());
        }
    }

    /** Appends one event for each key to a destination with these further settings, and starts the relay. */
    private void appendAndServe(String settings, List<String> keys) throws Exception {
        database = new Database(directory, Database.PROFILE + """
                [destinations.shop]
                topic = "%s"
                format = "payload"
                key = "aggregate-id"
                unvalidated-payloads = "refuse"
                """.formatted(topic) + settings);
        Files.writeString(database.contracts.resolve("shop.order.placed.v1.toml"),
                "aggregate = 'order'\ndestination = 'shop'\nevent-type = '" + Shop.Placed.class.getName() + "'");
        Files.writeString(database.contracts.resolve("shop.order.placed.v1.schema.json"), Database.SCHEMA);
        Database.succeed(database.command("contracts publish"));
        var outbox = new Outbox(database.contracts);
        try (var connection = database.pool.getConnection()) {
            connection.setAutoCommit(false);
            outbox.appendMany(connection,
                    keys.stream().map(key -> outbox.event("shop.order.placed", key, new Shop.Placed(42))).toList());
            connection.commit();
        }
        relay = database.command("serve").redirectErrorStream(true)
                .redirectOutput(directory.resolve("relay.log").toFile()).start();
    }

    /** The relay's records by key, once there are {@code count} keys. */
    private Map<String, ConsumerRecord<String, Object>> readRelayed(String deserializer, int count) throws Exception {
        Map<String, ConsumerRecord<String, Object>> records = new HashMap<>();
        try (var consumer = new KafkaConsumer<String, Object>(Map.of("bootstrap.servers", BROKERS,
                "auto.offset.reset", "earliest", "key.deserializer", StringDeserializer.class,
                "value.deserializer", deserializer, "spring.json.trusted.packages", "countersign"))) {
            consumer.assign(IntStream.range(0, PARTITIONS).mapToObj(n -> new TopicPartition(topic, n)).toList());
            Database.waitUntil(() -> {
                for (var record : consumer.poll(Duration.ofMillis(100))) {
                    if (record.headers().lastHeader("id") != null) {
                        records.put(record.key(), record);
                    }
                }
                return records.size() == count;
            });
        }
        return records;
    }
}
