package countersign;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;

import jakarta.annotation.PostConstruct;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.logging.Logger;
import javax.sql.DataSource;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.beans.factory.BeanCreationException;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.core.env.MapPropertySource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.kafka.KafkaException;
import org.springframework.kafka.annotation.EnableKafka;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.config.ConcurrentKafkaListenerContainerFactory;
import org.springframework.kafka.core.DefaultKafkaConsumerFactory;
import org.springframework.kafka.core.DefaultKafkaProducerFactory;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.kafka.listener.BatchListenerFailedException;
import org.springframework.kafka.listener.DeadLetterPublishingRecoverer;
import org.springframework.kafka.listener.DeadLetterPublishingRecoverer.HeaderNames.HeadersToAdd;
import org.springframework.kafka.listener.DefaultErrorHandler;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.util.backoff.FixedBackOff;

/** The guide's spring-kafka recipe. */
class KafkaListenerTest {
    private static final String BROKERS = System.getenv("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP");

    private final String topic = "client-java-" + UUID.randomUUID();
    private final List<String> topics = List.of(topic, topic + "-dlt");
    private final Admin admin = Admin.create(Map.of("bootstrap.servers", BROKERS));
    private final AnnotationConfigApplicationContext context = new AnnotationConfigApplicationContext();
    private final DefaultKafkaConsumerFactory<byte[], byte[]> consumers = new DefaultKafkaConsumerFactory<>(
            Map.of("bootstrap.servers", BROKERS, "group.id", topic, "auto.offset.reset", "earliest", "fetch.max.wait.ms", 20),
            ByteArrayDeserializer::new, ByteArrayDeserializer::new);
    private final DefaultKafkaProducerFactory<byte[], byte[]> producers = new DefaultKafkaProducerFactory<>(
            Map.of("bootstrap.servers", BROKERS), ByteArraySerializer::new, ByteArraySerializer::new);
    private final KafkaTemplate<byte[], byte[]> template = new KafkaTemplate<>(producers);
    private Database database;
    private String contract = "shop.order.placed";

    @EnableKafka
    static class Recipe {
        private final Logger log = Logger.getAnonymousLogger();
        private final int parentWaitSeconds = 4;

        @Bean
        SpringInbox inbox(PlatformTransactionManager transactionManager) {
            return new SpringInbox(new Inbox("billing"), transactionManager);
        }

        @Bean
        DefaultErrorHandler errorHandler(KafkaTemplate<?, ?> template) {
            var deadLetters = new DeadLetterPublishingRecoverer(template,
                    (record, error) -> new TopicPartition(record.topic() + "-dlt", -1));
            deadLetters.excludeHeader(HeadersToAdd.EX_MSG, HeadersToAdd.EX_STACKTRACE); // these can quote your rows
            var handler = new DefaultErrorHandler((record, error) -> {
                if (!Inbox.isPermanentFailure(error)) {
                    throw new KafkaException("will retry the record", error); // Spring then delivers it again
                }
                deadLetters.accept(record, error);
                log.warning("dead-lettered " + record.topic() + "/" + record.partition() + "/" + record.offset());
            }, new FixedBackOff(1000, 1));
            handler.setClassifications(Map.of(), true); // wait before every retry
            handler.setBackOffFunction((record, error) -> // a foreign key's parent may still arrive
                    "23503".equals(Inbox.sqlState(error)) ? new FixedBackOff(1000, parentWaitSeconds) : null);
            return handler;
        }
    }

    record Shipping(SpringInbox inbox, DataSource dataSource, Handlers handlers) {
        @PostConstruct
        void check() {
            inbox.checkHandlers(dataSource, handlers);
        }

        @KafkaListener(topics = "${shop.topic}")
        void onRecord(ConsumerRecord<byte[], byte[]> record) {
            inbox.handle(KafkaEvents.received(record), handlers);
        }
    }

    record BatchShipping(SpringInbox inbox, DataSource dataSource, Handlers handlers) {
        @PostConstruct
        void check() {
            inbox.checkHandlers(dataSource, handlers);
        }

        @KafkaListener(topics = "${shop.topic}", batch = "true")
        void onRecords(List<ConsumerRecord<byte[], byte[]>> records) {
            for (var record : records) {
                try {
                    inbox.handle(KafkaEvents.received(record), handlers);
                } catch (Exception error) {
                    throw new BatchListenerFailedException("cannot apply the record", error, record);
                }
            }
        }
    }

    @BeforeEach
    void start(@TempDir Path directory) throws Exception {
        admin.createTopics(topics.stream().map(name -> new NewTopic(name, 1, (short) 1)).toList()).all().get();
        database = Database.withContract(directory);
        database.jdbc.execute("""
                CREATE TABLE shipments (id text CHECK (id <> 'hunter2'), position serial);
                CREATE TABLE outage AS SELECT;
                CREATE SEQUENCE refusals;
                CREATE FUNCTION refuse_writes() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                    IF EXISTS (TABLE outage) THEN
                        RAISE read_only_sql_transaction USING MESSAGE = 'refusal ' || nextval('refusals');
                    END IF;
                    RETURN NEW;
                END $$;
                CREATE TRIGGER outage BEFORE INSERT ON shipments FOR EACH ROW EXECUTE FUNCTION refuse_writes()""");
        Database.waitUntil(() -> admin.listTopics().names().get().containsAll(topics));

        // Spring Boot declares the same beans.
        context.getEnvironment().getPropertySources().addFirst(new MapPropertySource("test", Map.of("shop.topic", topic)));
        context.registerBean(PlatformTransactionManager.class, () -> new JdbcTransactionManager(database.pool));
        context.registerBean(KafkaTemplate.class, () -> template);
        context.registerBean("kafkaListenerContainerFactory", ConcurrentKafkaListenerContainerFactory.class, () -> {
            var factory = new ConcurrentKafkaListenerContainerFactory<byte[], byte[]>();
            factory.setConsumerFactory(consumers);
            factory.setCommonErrorHandler(context.getBean(DefaultErrorHandler.class));
            return factory;
        });
        context.registerBean(Recipe.class);
        context.registerBean(DataSource.class, () -> database.pool);
        context.registerBean(Handlers.class, () -> new Handlers().on(contract, (connection, event) ->
                database.jdbc.update("INSERT INTO shipments VALUES (?)", event.aggregateId())));
    }

    @AfterEach
    void stop() throws Exception {
        context.close();
        producers.destroy();
        database.close();
        try (admin) {
            admin.deleteTopics(topics).all().get();
        }
    }

    private long committedOffset() throws Exception {
        var offset = admin.listConsumerGroupOffsets(topic).partitionsToOffsetAndMetadata().get()
                .get(new TopicPartition(topic, 0));
        return offset == null ? 0 : offset.offset();
    }

    /** Sends the values during an outage, which ends after that many refused writes, and waits for their offsets. */
    private void consumeThroughAnOutage(Class<?> listener, int refusals, List<String> values) throws Exception {
        for (String value : values) {
            template.send(topic, value.getBytes(UTF_8)).get();
        }

        context.registerBean(listener); // only now, so that the first batch has all the records
        context.refresh();
        Database.waitUntil(() -> committedOffset() > 0
                || database.jdbc.queryForObject("SELECT last_value FROM refusals", Long.class) >= refusals);
        assertEquals(0, committedOffset(), "records were skipped during the outage");
        database.jdbc.execute("DELETE FROM outage");
        Database.waitUntil(() -> committedOffset() == values.size());
    }

    private List<String> shipments() {
        return database.jdbc.queryForList("SELECT id FROM shipments ORDER BY position", String.class);
    }

    @Test
    void waitsOutAnOutageAndDeadLettersOnlyBadRecords() throws Exception {
        consumeBadRecords(Shipping.class);
    }

    @Test
    @Tag("extended")
    void aBatchListenerDeadLettersOnlyBadRecords() throws Exception {
        consumeBadRecords(BatchShipping.class);
    }

    @Test
    void aMisspelledHandlerStopsTheApplicationBeforeItAcknowledgesARecord() throws Exception {
        contract = "shop.order.plcaed";
        template.send(topic, ConsumersTest.envelope("e-1", "a").getBytes(UTF_8)).get();
        context.registerBean(Shipping.class);

        assertInstanceOf(HandlerMismatch.class, assertThrows(BeanCreationException.class, context::refresh).getCause());
        assertEquals(0, committedOffset());
    }

    /** The third attempt shows that the record is retried after the back-off is exhausted. */
    private void consumeBadRecords(Class<?> listener) throws Exception {
        var values = List.of(ConsumersTest.envelope("e-1", "a"), "not JSON", ConsumersTest.envelope("e-2", "hunter2"),
                ConsumersTest.envelope("e-1", "a"), ConsumersTest.envelope("e-3", "b"));
        consumeThroughAnOutage(listener, 3, values);
        assertEquals(List.of("a", "b"), shipments());

        List<String> letters = new ArrayList<>();
        try (var consumer = consumers.createConsumer(topic + "-dlt", null)) {
            var partitions = List.of(new TopicPartition(topic + "-dlt", 0));
            consumer.assign(partitions);
            long end = consumer.endOffsets(partitions).get(partitions.get(0));
            Database.waitUntil(() -> {
                for (var letter : consumer.poll(Duration.ofMillis(100))) {
                    letters.add(new String(letter.value(), UTF_8));
                    letter.headers().forEach(header -> assertFalse(new String(header.value(), UTF_8).contains("hunter2")));
                }
                return letters.size() == end;
            });
        }
        assertEquals(values.subList(1, 3), letters);
    }

    @Test
    @Tag("extended")
    void waitsABoundedTimeForAMissingParent() throws Exception {
        database.jdbc.execute("""
                DELETE FROM outage;
                CREATE SEQUENCE attempts;
                ALTER TABLE shipments ADD FOREIGN KEY (id) REFERENCES orders, ADD attempt bigint DEFAULT nextval('attempts')""");
        for (String id : List.of("late", "missing")) {
            template.send(topic, ConsumersTest.envelope("e-" + id, id).getBytes(UTF_8)).get();
        }

        context.registerBean(Shipping.class);
        context.refresh();
        Database.waitUntil(() -> database.jdbc.queryForObject("SELECT last_value FROM attempts", Long.class) >= 3);
        database.jdbc.update("INSERT INTO orders VALUES ('late')");

        Database.waitUntil(() -> committedOffset() == 2);
        assertEquals(List.of("late"), shipments());
    }

    /** Thirty attempts take 15 seconds. */
    @Test
    @Tag("extended")
    void waitsOutALongOutage() throws Exception {
        var aggregates = List.of("a", "b", "c", "d", "e");
        consumeThroughAnOutage(Shipping.class, 30, aggregates.stream().map(id -> ConsumersTest.envelope("e-" + id, id)).toList());
        assertEquals(aggregates, shipments());
    }
}
