package countersign;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import countersign.Shop.Order;
import io.micronaut.context.ApplicationContext;
import io.micronaut.transaction.TransactionOperations;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.FutureTask;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.boot.Banner;
import org.springframework.boot.SpringApplication;
import org.springframework.context.support.GenericApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.datasource.TransactionAwareDataSourceProxy;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.UnexpectedRollbackException;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** A plain inbox's handler that uses a framework, which has connections of its own. */
class SideWritesTest {
    private static final Inbox INBOX = new Inbox("billing");
    private static final String INSERT = "INSERT INTO orders VALUES (gen_random_uuid(), 7)";
    private static final String COUNT = "SELECT count(*) FROM orders";
    private static final Handlers ANY = new Handlers().on("shop.order.placed", (connection, event) -> {});

    private static Database database;
    private static JdbcTemplate jdbc;
    private static TransactionTemplate transactions;

    private interface Work {
        void run() throws Exception;
    }

    @BeforeAll
    static void start(@TempDir Path directory) throws Exception {
        database = Database.withContract(directory);
        jdbc = database.jdbc;
        transactions = new TransactionTemplate(new JdbcTransactionManager(database.pool));
        INBOX.checkHandlers(database.pool, ANY);
    }

    @AfterEach
    void leavesNothingBehind() {
        assertEquals(Map.of(), TransactionSynchronizationManager.getResourceMap());
        assertEquals(0, database.pool.getHikariPoolMXBean().getActiveConnections());
        database.empty();
    }

    @AfterAll
    static void stop() {
        database.close();
    }

    private static void handle(Inbox inbox, Work work) throws Exception {
        try (Connection connection = database.pool.getConnection()) {
            assertTrue(inbox.handle(connection, new Event(UUID.randomUUID().toString(), new byte[0]), open -> work.run()));
        }
    }

    /** The work is refused in a handler, and then succeeds outside one and in an inbox that allows it. */
    private static void assertRefused(Work work) throws Exception {
        var refused = assertThrows(HandlerTransactionException.class, () -> handle(INBOX, work));
        assertEquals(HandlerTransactionException.Reason.SIDE_WRITE, refused.reason());
        assertFalse(Inbox.isPermanentFailure(refused));
        assertEquals(0, jdbc.queryForObject("SELECT (" + COUNT + ") + count(*) FROM countersign.inbox_receipt", Integer.class));

        work.run();
        handle(INBOX.allowingSideWrites(), work);
        assertEquals(2, jdbc.queryForObject(COUNT, Integer.class));
        database.empty();
    }

    /** Runs a worker until its event has failed, and returns the error. */
    private static String failureInWorker(DataSource dataSource, Work work) throws Exception {
        jdbc.execute("""
                DELETE FROM countersign.inbox_request;
                SELECT countersign.offer_requests('billing', 0, NULL, '1 minute', '{system}', ARRAY[gen_random_uuid()::text], '{a.b}',
                    ARRAY[sha256('')], '{NULL}', '{"{}"}', ARRAY['{"eventId": "a", "payload": {}}'::bytea]);
                UPDATE countersign.inbox_request SET expires_at = 'infinity'""");
        var worker = new Thread(new FutureTask<>(() -> {
            INBOX.run(dataSource, (connection, event) -> {
                try {
                    work.run();
                } catch (Exception error) {
                    throw new IllegalStateException(error);
                }
                throw new IllegalStateException("the handler fails after its write");
            }, 1);
            return null;
        }));

        worker.start();
        String failures = "SELECT excerpt FROM countersign.inbox_request WHERE excerpt IS NOT NULL";
        Database.waitUntil(() -> !jdbc.queryForList(failures).isEmpty());
        worker.interrupt();
        worker.join();
        return jdbc.queryForObject(failures, String.class);
    }

    private static void assertRefusedInWorker(DataSource dataSource, Work work) throws Exception {
        String failure = failureInWorker(dataSource, work);

        assertEquals(0, jdbc.queryForObject(COUNT, Integer.class));
        assertTrue(failure.contains("allowingSideWrites"), failure);
    }

    private static void inTransaction(int propagation, Runnable work) {
        var template = new TransactionTemplate(transactions.getTransactionManager());
        template.setPropagationBehavior(propagation);
        template.executeWithoutResult(status -> work.run());
    }

    @Test
    void refusesAWriteThroughSpring() throws Exception {
        Runnable read = () -> jdbc.queryForList(COUNT);
        Runnable write = () -> jdbc.update(INSERT);

        assertRefused(write::run);
        assertRefused(() -> new JdbcTemplate(new TransactionAwareDataSourceProxy(database.pool)).update(INSERT));
        for (int propagation : List.of(TransactionDefinition.PROPAGATION_REQUIRED, TransactionDefinition.PROPAGATION_SUPPORTS)) {
            assertRefused(() -> {
                read.run();
                inTransaction(propagation, read);
                inTransaction(propagation, write);
            });
        }
        assertRefused(() -> transactions.executeWithoutResult(status -> {
            inTransaction(TransactionDefinition.PROPAGATION_REQUIRES_NEW, read);
            inTransaction(TransactionDefinition.PROPAGATION_NOT_SUPPORTED, write);
        }));
    }

    @Test
    @Tag("extended")
    void refusesAWriteThroughSpringsJpa() throws Exception {
        try (var factory = database.jpa(Map.of(), Order.class)) {
            var jpa = new TransactionTemplate(new JpaTransactionManager(factory));
            var entityManager = SharedEntityManagerCreator.createSharedEntityManager(factory);
            Work read = () -> jpa.executeWithoutResult(status -> {
                entityManager.find(Order.class, "a");
                jdbc.queryForList(COUNT);
            });

            assertRefused(() -> {
                read.run();
                jpa.executeWithoutResult(status -> entityManager.persist(new Order(UUID.randomUUID().toString(), 7)));
            });
            handle(INBOX, read);
        }
    }

    @Test
    void aWorkerRefusesAWriteThroughSpring() throws Exception {
        try (HikariDataSource pool = database.pool(false)) {
            assertRefusedInWorker(pool, () -> new TransactionTemplate(new JdbcTransactionManager(pool))
                    .executeWithoutResult(status -> new JdbcTemplate(pool).update(INSERT)));
        }
    }

    @Test
    @Tag("extended")
    void findsTheDataSourcesOfSpringBoot() throws Exception {
        var boot = new SpringApplication(Object.class);
        boot.setBannerMode(Banner.Mode.OFF);
        boot.addInitializers((GenericApplicationContext context) -> context.registerBean(DataSource.class, () -> database.pool(true)));

        try (var context = boot.run()) {
            assertRefused(() -> new JdbcTemplate(context.getBean(DataSource.class)).update(INSERT));
        }
    }

    @Test
    void acceptsCorrectSpringPrograms(@TempDir Path directory) throws Exception {
        var readOnly = new TransactionTemplate(transactions.getTransactionManager());
        readOnly.setReadOnly(true);
        readOnly.setIsolationLevel(TransactionDefinition.ISOLATION_SERIALIZABLE);
        var h2 = new DriverManagerDataSource("jdbc:h2:mem:");
        var unreachable = new HikariDataSource();
        unreachable.close();

        try (var other = Database.withContract(directory)) {
            for (DataSource source : List.of(other.pool, h2, unreachable)) {
                INBOX.checkHandlers(source, ANY);
            }

            for (Work program : List.<Work>of(
                    () -> jdbc.queryForList(COUNT),
                    () -> jdbc.query(COUNT, (row, index) -> jdbc.queryForList(COUNT)),
                    () -> readOnly.execute(status -> jdbc.queryForList(COUNT)),
                    () -> transactions.execute(outer -> transactions.execute(inner -> jdbc.queryForList(COUNT))),
                    () -> transactions.executeWithoutResult(status -> inTransaction(TransactionDefinition.PROPAGATION_NESTED, () -> {})),
                    () -> {
                        assertThrows(RuntimeException.class, () -> jdbc.queryForList("SELECT 1 / 0"));
                        jdbc.queryForList(COUNT);
                    },
                    () -> assertThrows(UnexpectedRollbackException.class, () -> transactions.executeWithoutResult(
                            outer -> transactions.executeWithoutResult(inner -> inner.setRollbackOnly()))),
                    () -> assertFalse(TransactionSynchronizationManager.isSynchronizationActive()),
                    () -> new JdbcTemplate(h2).execute("CREATE TABLE notes (id int)"),
                    () -> other.jdbc.update(INSERT),
                    () -> new TransactionTemplate(new JdbcTransactionManager(other.pool)).execute(status -> other.jdbc.update(INSERT)))) {
                handle(INBOX, program);
            }
            assertEquals(2, other.jdbc.queryForObject(COUNT, Integer.class));
        }

        var outbox = new Outbox(database.contracts);
        try (Connection connection = database.pool.getConnection()) {
            INBOX.handle(connection, new Event("own", new byte[0]), open -> {
                jdbc.queryForList(COUNT);
                execute(open, INSERT);
                outbox.append(open, "shop.order.placed", "a", Map.of("total", 7));
            });
        }
        database.assertCommitted(List.of(7), List.of(7));
    }

    @Test
    @Tag("extended")
    void refusesAWriteThroughJtaButNoRead() throws Exception {
        try (var narayana = new Narayana(database)) {
            Work write = () -> narayana.transaction(() -> narayana.persist(7));

            assertRefusedInWorker(narayana.pool, write);
            assertRefused(write);
            handle(INBOX, () -> narayana.transaction(() -> narayana.entityManager.find(Order.class, "a")));
            handle(INBOX, () -> narayana.transaction(() -> execute(narayana.pool.getReadOnlyConnection(), COUNT).close()));
            write.run();
        }
    }

    @Test
    @Tag("extended")
    void refusesAWriteThroughMicronautButNoRead() throws Exception {
        Map<String, Object> settings = Map.of("datasources.default.url", database.url(), "datasources.default.driver-class-name", "org.postgresql.Driver");

        try (var context = ApplicationContext.run(settings)) {
            TransactionOperations<?> micronaut = context.getBean(TransactionOperations.class);
            Work read = () -> micronaut.executeRead(status -> execute((Connection) status.getConnection(), COUNT));
            Work write = () -> {
                read.run();
                micronaut.executeWrite(status -> execute((Connection) status.getConnection(), INSERT));
            };

            assertRefusedInWorker(database.pool, write);
            assertRefused(write);
            handle(INBOX, read);
        }
    }

    private static Connection execute(Connection connection, String sql) throws SQLException {
        try (var statement = connection.createStatement()) {
            statement.execute(sql);
        }
        return connection;
    }
}
