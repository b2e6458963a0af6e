package countersign;

import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import jakarta.persistence.EntityManagerFactory;
import java.io.IOException;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.Future;
import java.util.stream.Stream;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.persistenceunit.PersistenceManagedTypes;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** A migrated database with a table of orders, and a project directory. */
final class Database implements AutoCloseable {
    static final String SCHEMA = """
            {"$schema": "https://json-schema.org/draft/2020-12/schema", "type": "object",
             "properties": {"total": {"type": "number", "minimum": 0}}, "additionalProperties": false}
            """;
    static final String PROFILE = """
            environment = "development"
            database = "secret://env/DATABASE_URL"
            contracts = "contracts"
            kafka.brokers = ["%s"]
            """.formatted(System.getenv("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP"));
    private static final URI SERVER = URI.create(System.getenv("COUNTERSIGN_TEST_POSTGRES_URL"));

    final String name = "client_java_" + UUID.randomUUID().toString().replace("-", "");
    final Path directory;
    final Path contracts;
    final HikariDataSource pool;
    final JdbcTemplate jdbc;
    private final URI server;
    private final String[] user;

    Database(Path directory, String profile) throws Exception {
        this(directory, profile, SERVER);
    }

    Database(Path directory, String profile, URI server) throws Exception {
        this.server = server;
        user = server.getUserInfo().split(":", 2);
        this.directory = directory;
        contracts = Files.createDirectories(directory.resolve("contracts"));
        Files.writeString(directory.resolve("countersign.toml"), profile);
        admin().execute("CREATE DATABASE " + name + " TEMPLATE template0 ENCODING 'UTF8'");
        succeed(command("migrate"));
        pool = pool(true);
        jdbc = new JdbcTemplate(pool);
        jdbc.execute("CREATE TABLE orders (id text PRIMARY KEY, total integer)");
    }

    /** A database where shop.order.placed is published, without Kafka. */
    static Database withContract(Path directory) throws Exception {
        return withContract(directory, SCHEMA);
    }

    static Database withContract(Path directory, String schema) throws Exception {
        var database = new Database(directory, PROFILE + "destinations.shop.topic = 'shop'");
        Files.writeString(database.contracts.resolve("shop.order.placed.v1.schema.json"), schema);
        database.jdbc.execute("SELECT countersign.publish_destination('shop', 'shop', 1, 1000000)");
        database.jdbc.queryForList("SELECT countersign.publish_contract("
                + "'shop.order.placed', 1, 'shop', 'order', true, '7 days', 'internal', ?)", schema);
        return database;
    }

    /** The contracts directory of a new project from {@code countersign init}. Its profile is not used. */
    Path sampleContracts() throws Exception {
        succeed(command("init sample"));
        return directory.resolve("sample/messaging/contracts");
    }

    EntityManagerFactory jpa(Map<String, String> properties, Class<?>... entities) {
        return jpa(pool, properties, entities);
    }

    EntityManagerFactory jpa(HikariDataSource source, Map<String, String> properties, Class<?>... entities) {
        var jpa = new LocalContainerEntityManagerFactoryBean();
        jpa.setDataSource(source);
        jpa.setJpaVendorAdapter(new HibernateJpaVendorAdapter());
        jpa.setJpaPropertyMap(properties);
        jpa.setManagedTypes(PersistenceManagedTypes.of(Stream.of(entities).map(Class::getName).toArray(String[]::new)));
        jpa.afterPropertiesSet();
        return jpa.getObject();
    }

    /** The state of the current Spring transaction on {@link #pool}. */
    ConnectionHolder transactionHolder() {
        return (ConnectionHolder) TransactionSynchronizationManager.getResource(pool);
    }

    /** Waits until another session is blocked by a lock of this connection, or until the other work is done. */
    static void awaitWaiter(Connection connection, Future<?> other) {
        assertDoesNotThrow(() -> waitUntil(() -> other.isDone() || Transactions.query(connection,
                "SELECT max(pid) FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid))") != null));
    }

    private String url(String database) {
        return "jdbc:postgresql://%s:%d/%s".formatted(server.getHost(), server.getPort(), database);
    }

    private JdbcTemplate admin() {
        return new JdbcTemplate(new DriverManagerDataSource(url("postgres"), user[0], user[1]));
    }

    /** The JDBC URL, with credentials. */
    String url() {
        return url(name) + "?user=" + user[0] + "&password=" + user[1];
    }

    HikariDataSource pool(boolean autoCommit) {
        var created = new HikariDataSource();
        created.setJdbcUrl(url(name));
        created.setUsername(user[0]);
        created.setPassword(user[1]);
        created.setAutoCommit(autoCommit);
        created.setMinimumIdle(0);
        created.addDataSourceProperty("options", "-c lock_timeout=60s");
        return created;
    }

    ProcessBuilder command(String arguments) {
        var command = new ProcessBuilder(("countersign " + arguments).split(" ")).directory(directory.toFile());
        command.environment().put("DATABASE_URL", server.resolve("/" + name).toString());
        return command;
    }

    static void succeed(ProcessBuilder command) throws IOException, InterruptedException {
        Process process = command.redirectErrorStream(true).start();
        String output = new String(process.getInputStream().readAllBytes());
        assertEquals(0, process.waitFor(), output);
    }

    static void waitUntil(Callable<Boolean> condition) throws Exception {
        for (Instant deadline = Instant.now().plusSeconds(120); !condition.call(); Thread.sleep(20)) {
            assertTrue(Instant.now().isBefore(deadline), "timed out");
        }
    }

    /** Checks the totals of the committed orders and events. */
    void assertCommitted(List<Integer> orders, List<Integer> events) {
        assertEquals(orders, jdbc.queryForList("SELECT total FROM orders ORDER BY id", Integer.class), "orders");
        assertEquals(events, jdbc.queryForList("""
                SELECT (e::json #>> '{payload,total}')::int
                  FROM countersign.outbox_event, convert_from(envelope_bytes, 'UTF8') e
                 ORDER BY e::json #>> '{aggregate,id}', (e::json #>> '{aggregate,sequence}')::bigint
                """, Integer.class), "events");
    }

    void empty() {
        jdbc.execute("DELETE FROM orders; DELETE FROM countersign.outbox_event; DELETE FROM countersign.outbox_waiting;"
                + " DELETE FROM countersign.inbox_receipt; DELETE FROM countersign.inbox_receipt_horizon");
    }

    @Override
    public void close() {
        pool.close();
        admin().execute("DROP DATABASE " + name + " WITH (FORCE)");
    }
}
