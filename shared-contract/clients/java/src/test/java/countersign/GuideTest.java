package countersign;

import static countersign.Handlers.outsideTransaction;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.fasterxml.jackson.annotation.JsonProperty;
import com.sun.net.httpserver.HttpServer;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.Id;
import jakarta.persistence.Table;
import java.io.IOException;
import java.math.BigDecimal;
import java.net.InetSocketAddress;
import java.net.URI;
import java.net.URISyntaxException;
import java.net.URL;
import java.net.URLClassLoader;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse.BodyHandlers;
import java.nio.file.FileSystems;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.spi.ToolProvider;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.event.EventListener;
import org.springframework.dao.DataIntegrityViolationException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.TransactionTemplate;

/** The guide's examples that need no broker, on the sample contract of {@code countersign init}. */
class GuideTest {
    record Line(String sku, int quantity) {}

    record Placed(String customer, BigDecimal total, List<Line> lines) {
        @JsonProperty("total")
        String plainTotal() {
            return total.toPlainString();
        }
    }

    static final EventType<Placed> ORDER_PLACED = new EventType<>("shop.order.placed", Placed.class, 1);

    record OrderPlaced(String id, Placed placed) {}

    @Entity(name = "GuideOrder")
    @Table(name = "orders")
    static class Order {
        @Id
        String id;
        BigDecimal total;

        Order() {}

        Order(String id, BigDecimal total) {
            this.id = id;
            this.total = total;
        }
    }

    @EnableTransactionManagement(proxyTargetClass = true)
    static class Orders {
        @Transactional
        public void placeWithJdbcTemplate(String id, Placed placed) {
            jdbc.update("INSERT INTO orders VALUES (?, ?)", id, placed.total());
            outbox.append(dataSource, "shop.order.placed", id, placed);
        }

        @Transactional
        public void placeWithJpa(String id, Placed placed) {
            entityManager.persist(new Order(id, placed.total()));
            outbox.append(dataSource, "shop.order.placed", id, placed);
        }

        @EventListener
        public void on(OrderPlaced event) {
            outbox.append(dataSource, "shop.order.placed", event.id(), event.placed());
        }
    }

    static final Placed SAMPLE = new Placed("Ada", new BigDecimal("19.90"), List.of(new Line("tea", 2)));

    private static Database database;
    private static DataSource dataSource;
    private static JdbcTemplate jdbc;
    private static EntityManager entityManager;
    private static Outbox outbox;
    private static Path contracts;
    private static AnnotationConfigApplicationContext context;

    private final Placed placed = SAMPLE;
    private HttpClient http;
    private URI mailUrl;

    @BeforeAll
    static void start(@TempDir Path directory) throws Exception {
        database = new Database(directory, Database.PROFILE + "destinations.shop-events.topic = 'shop.events'");
        contracts = database.sampleContracts();
        dataSource = database.pool;
        jdbc = database.jdbc;
        jdbc.execute("ALTER TABLE orders ALTER total TYPE numeric; CREATE TABLE bills (total numeric)");
        outbox = new Outbox(contracts);
        var factory = database.jpa(Map.of(), Order.class);
        entityManager = SharedEntityManagerCreator.createSharedEntityManager(factory);
        context = new AnnotationConfigApplicationContext();
        context.registerBean(PlatformTransactionManager.class, () -> new JpaTransactionManager(factory));
        context.registerBean(Orders.class);
        context.refresh();
    }

    @BeforeEach
    void prepareDatabase() throws Exception {
        try (Connection connection = dataSource.getConnection()) {
            connection.setAutoCommit(false);
            TestDatabase.prepare(connection, contracts);
            connection.commit();
        }
    }

    @AfterEach
    void deleteOrders() {
        jdbc.execute("DELETE FROM orders");
    }

    @AfterAll
    static void stop() {
        context.close();
        database.close();
    }

    private static List<String> stored(String pointer) {
        return jdbc.queryForList("SELECT convert_from(envelope_bytes, 'UTF8')::json #>> ?::text[]"
                + " FROM countersign.outbox_event ORDER BY position", String.class, pointer);
    }

    private void placeWithJdbc(Connection connection, String id) throws SQLException {
        connection.setAutoCommit(false);
        try (var insert = connection.prepareStatement("INSERT INTO orders VALUES (?, ?)")) {
            insert.setString(1, id);
            insert.setBigDecimal(2, placed.total());
            insert.executeUpdate();
        }
        outbox.append(connection, "shop.order.placed", id, placed);
        connection.commit();
    }

    @Test
    void appends() throws Exception {
        Orders orders = context.getBean(Orders.class);
        orders.placeWithJdbcTemplate("a", placed);
        orders.placeWithJpa("b", placed);
        try (Connection connection = dataSource.getConnection()) {
            placeWithJdbc(connection, "c");
        }
        assertThrows(DataIntegrityViolationException.class,
                () -> orders.placeWithJpa("rejected", new Placed(null, BigDecimal.ONE, List.of())));
        new TransactionTemplate(context.getBean(PlatformTransactionManager.class)).executeWithoutResult(status -> {
            context.publishEvent(new OrderPlaced("d", placed));
            List<String> ids = outbox.appendMany(dataSource, List.of(
                    outbox.event("shop.order.placed", "order-1", placed),
                    outbox.tenantId("acme").event("shop.order.placed", "order-2", placed)));
            assertEquals(ids, stored("{eventId}").subList(4, 6));
        });
        assertEquals(List.of("a", "b", "c"), jdbc.queryForList("SELECT id FROM orders ORDER BY id", String.class));
        assertEquals(List.of("a", "b", "c", "d", "order-1", "order-2"), stored("{aggregate,id}"));
        assertEquals(List.of(Json.parse(Files.readString(contracts.resolve("../../order.json")))),
                stored("{payload}").stream().map(Json::parse).distinct().toList());
    }

    @Test
    void receivesWithoutSpring() throws Exception {
        try (Connection connection = dataSource.getConnection()) {
            connection.setAutoCommit(false);
            outbox.append(connection, ORDER_PLACED, "order-1", placed);
            connection.commit();
        }
        var received = ReceivedEvent.fromWebhook(jdbc.queryForObject("SELECT envelope_bytes FROM countersign.outbox_event", byte[].class));
        Inbox inbox = new Inbox("billing");
        for (int delivery = 0; delivery < 2; delivery++) {
            Handlers handlers = new Handlers().on(ORDER_PLACED, (transaction, event) -> {
                try (var insert = transaction.prepareStatement("INSERT INTO bills VALUES (?)")) {
                    insert.setBigDecimal(1, event.payload().total());
                    insert.executeUpdate();
                }
            });
            try (Connection connection = dataSource.getConnection()) {
                inbox.handle(connection, received, handlers);
            }
        }
        assertEquals(List.of("19.90"), jdbc.queryForList("TABLE bills", String.class));
    }

    void sendMail(TypedEvent<Placed> event) throws IOException, InterruptedException {
        var request = HttpRequest.newBuilder(mailUrl).header("Idempotency-Key", event.id())
                .POST(BodyPublishers.ofString(event.payload().customer())).build();
        switch (http.send(request, BodyHandlers.discarding()).statusCode()) {
            case 200 -> { }
            case 429 -> throw new RetryLater(Duration.ofMinutes(1));
            case 422 -> throw new Reject("the address bounced");
            default -> throw new IOException("the mail provider failed");
        }
    }

    @Test
    void sendsMailThroughAProviderThatThrottlesBouncesAndFails() throws Exception {
        var status = new AtomicInteger();
        var provider = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0, "/", exchange -> {
            exchange.getRequestBody().readAllBytes();
            exchange.sendResponseHeaders(status.get(), -1);
        });
        provider.start();
        mailUrl = URI.create("http://127.0.0.1:" + provider.getAddress().getPort());

        var transactions = context.getBean(PlatformTransactionManager.class);
        var inbox = new SpringInbox(new Inbox("mail"), transactions);
        Handlers handlers = new Handlers().on(ORDER_PLACED, outsideTransaction(this::sendMail));
        Orders orders = context.getBean(Orders.class);
        try (HttpClient client = HttpClient.newHttpClient()) {
            http = client;
            orders.placeWithJpa("order-0", placed);
            Map.of(429, RetryLater.class, 422, Reject.class, 500, HandlerException.class).forEach((code, type) -> {
                status.set(code);
                assertThrows(type, () -> new TestWorker(handlers).runHandlers(inbox));
            });

            status.set(200);
            assertEquals(1, new TestWorker(handlers).runHandlers(inbox).size());
            new TransactionTemplate(transactions).executeWithoutResult(_ -> {
                orders.placeWithJpa("order-1", placed);
                List<ReceivedEvent> applied = new TestWorker(handlers).runHandlers(inbox);
                assertEquals("order-1", applied.getFirst().event().aggregateId());
            });
        } finally {
            provider.stop(0);
        }
    }

    @Test
    void recordsWithoutADatabase() throws Exception {
        var recording = new RecordingOutbox(contracts);
        Outbox outbox = recording.outbox(); // give this to the code under test
        var placed = new Placed("Ada", new BigDecimal("19.90"), List.of(new Line("tea", 2)));
        outbox.append((DataSource) null, "shop.order.placed", "order-1", placed);
        assertEquals("19.90", recording.events().get(0).payload().get("total").asString());

        outbox.append((DataSource) null, "shop.order.placed", "order-2", new Placed("Ada", new BigDecimal("1E+2"), placed.lines));
        assertEquals("\"100\"", recording.events().get(1).payload().get("total").toString());
    }

    private static Outbox fromClassPath(ClassLoader loader) throws IOException, URISyntaxException {
        URI uri = loader.getResource("contracts").toURI();
        if (uri.getScheme().equals("file")) {
            return new Outbox(Path.of(uri));
        }
        try (var jar = FileSystems.newFileSystem(uri, Map.of())) {
            return new Outbox(jar.provider().getPath(uri));
        }
    }

    @Test
    void loadsContractsFromADirectoryOrAJarOnTheClassPath(@TempDir Path directory) throws Exception {
        Path jar = directory.resolve("shop.jar");
        assertEquals(0, ToolProvider.findFirst("jar").orElseThrow()
                .run(System.out, System.err, "cf", jar.toString(), "-C", contracts.getParent().toString(), "contracts"));
        for (Path entry : List.of(contracts.getParent(), jar)) {
            try (var loader = new URLClassLoader(new URL[] {entry.toUri().toURL()}, null);
                    Connection connection = dataSource.getConnection()) {
                connection.setAutoCommit(false);
                fromClassPath(loader).append(connection, "shop.order.placed", "a", placed);
                connection.commit();
            }
        }
        assertEquals(List.of("19.90", "19.90"), stored("{payload,total}"));
    }
}
