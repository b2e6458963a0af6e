package countersign;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertLinesMatch;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.FutureTask;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.logging.Level;
import java.util.logging.Logger;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;

/** The worker loop. The tests play the part of {@code serve}. */
@Timeout(30)
class WorkerTest {
    record Placed(int total) {}

    enum Framework { JDBC, SPRING }

    private static final EventType<Placed> PLACED = new EventType<>("shop.order.placed", Placed.class, 1);
    private static final Inbox INBOX = new Inbox("billing");
    private static final Logger LOGGER = Logger.getLogger("countersign");
    private static final String EFFECTS = "SELECT event_id FROM effects ORDER BY 1";
    private static final String INBOX_ROWS = "SELECT event_id FROM countersign.inbox_consumption ORDER BY 1";
    private static final String CLAIMED = "SELECT event_id FROM countersign.inbox_request WHERE is_claimed ORDER BY 1";

    private static Database database;

    private final List<String> log = new CopyOnWriteArrayList<>();
    private final CompletableFuture<Void> resume = new CompletableFuture<>();
    private final Semaphore entered = new Semaphore(0);
    private HikariDataSource pool;
    private Framework framework;
    private FutureTask<Boolean> worker;
    private Thread thread;

    @BeforeAll
    static void createDatabase(@TempDir Path directory) throws Exception {
        database = Database.withContract(directory);
        database.jdbc.execute("CREATE TABLE effects (event_id text, total integer CHECK (total >= 0));"
                + " GRANT INSERT ON effects TO countersign_consumer");
    }

    @BeforeEach
    void reset() {
        database.jdbc.execute("DELETE FROM effects; DELETE FROM countersign.inbox_request;"
                + " DELETE FROM countersign.inbox_consumption; DELETE FROM countersign.inbox_handler");
        // After three seconds, a worker logs the error that no serve has its subscription.
        LOGGER.setFilter(record -> record.getLevel() == Level.WARNING && !log.add(record.getMessage()));

        pool = database.pool(false);
        pool.setMinimumIdle(0); // Hikari then replaces a broken connection only for a new borrower
        pool.addDataSourceProperty("options", "-c role=countersign_consumer");
        pool.addDataSourceProperty("ApplicationName", "worker");
    }

    @AfterEach
    void stopWorker() throws Exception {
        resume.complete(null);
        if (thread != null) {
            stop();
        }
        pool.close();
        LOGGER.setFilter(null);
    }

    @AfterAll
    static void dropDatabase() {
        database.close();
    }

    /** Offers an event, and keeps the offer from expiring. */
    private static void offer(String contract, String id, int version, Object total, String timeout) {
        String body = "{\"eventId\":\"%s\",\"contractId\":\"%s\",\"payloadVersion\":%d,\"payload\":{\"total\":%s}}"
                .formatted(id, contract, version, total);
        database.jdbc.execute("""
                SELECT countersign.offer_requests('billing', 0, NULL, '%s', '{system}', '{%s}', '{%s}', ARRAY[sha256('')],
                                                  '{NULL}', '{"{}"}', ARRAY['%s'::bytea]);
                UPDATE countersign.inbox_request SET expires_at = 'infinity' WHERE event_id = '%2$s'
                """.formatted(timeout, id, contract, body));
    }

    private static void offer(String... ids) {
        for (String id : ids) {
            offer(PLACED.contract(), id, 1, 7, "1 minute");
        }
    }

    private void start(Framework chosen, int connections, Handlers.Handler<Placed> handler) {
        framework = chosen;
        pool.setMaximumPoolSize(connections);
        Handlers handlers = new Handlers().on(PLACED, handler);

        start(() -> {
            switch (framework) {
                case JDBC -> INBOX.run(pool, handlers, 4);
                case SPRING -> new SpringInbox(INBOX, new JdbcTransactionManager(pool)).run(pool, handlers, 4);
            }
            return Thread.interrupted();
        });
    }

    private void start(Callable<Boolean> run) {
        worker = new FutureTask<>(run);
        thread = new Thread(worker);
        thread.start();
    }

    private void stop() throws Exception {
        thread.interrupt();
        assertTrue(worker.get(20, SECONDS), "the interrupt flag");
    }

    /** In Spring, it ignores the connection. */
    private void write(Connection connection, TypedEvent<Placed> event) throws SQLException {
        String insert = "INSERT INTO effects VALUES ('%s', %d)".formatted(event.id(), event.payload().total());
        if (framework == Framework.SPRING) {
            new JdbcTemplate(pool).execute(insert);
        } else {
            connection.createStatement().execute(insert);
        }
    }

    private void writeAndHang(Connection connection, TypedEvent<Placed> event) throws SQLException {
        write(connection, event);
        entered.release();
        resume.join(); // ignores an interrupt
    }

    private static List<String> column(String query) {
        return database.jdbc.queryForList(query, String.class);
    }

    private static void awaitApplied(String... ids) throws Exception {
        Database.waitUntil(() -> column(INBOX_ROWS).size() >= ids.length);
        assertEquals(List.of(ids), column(INBOX_ROWS));
        assertEquals(List.of(ids), column(EFFECTS));
    }

    @ParameterizedTest
    @EnumSource
    void appliesEachEventOnceWithItsInboxRow(Framework framework) throws Exception {
        offer("shop.order.paid", "other", 1, 7, "1 minute");
        offer("a", "b");
        start(framework, 4, this::write);

        awaitApplied("a", "b");
        stop();
        assertEquals(List.of("7", "7"), column("SELECT total FROM effects"));
        assertEquals(List.of("other:false"), column("SELECT event_id || ':' || is_claimed FROM countersign.inbox_request"));
        assertEquals(List.of(), log);
    }

    @Test
    void oneHandlerTakesEveryContract() throws Exception {
        offer("shop.order.paid", "a", 3, 7, "1 minute");
        start(() -> {
            INBOX.run(pool, (connection, event) ->
                    write(connection, new TypedEvent<>(event.received(), new Placed(event.payload().get("total").asInt()))), 1);
            return Thread.interrupted();
        });
        awaitApplied("a");
    }

    @ParameterizedTest
    @EnumSource
    void recordsFailuresWithTheirText(Framework framework) throws Exception {
        offer("aborted", "commit", "error", "exception", "rollback", "withdrawn");
        offer(PLACED.contract(), "constraint", 1, -1, "1 minute");
        offer(PLACED.contract(), "payload", 1, "\"Ada\"", "1 minute");
        offer(PLACED.contract(), "version", 2, 7, "1 minute");
        database.jdbc.execute("INSERT INTO countersign.inbox_consumption (consumer_id, effect_generation, tenant_scope, event_id,"
                + " envelope_sha256) VALUES ('billing', 0, 'system', 'withdrawn', sha256(''))");

        start(framework, 2, (connection, event) -> {
            write(connection, event);
            switch (event.id()) {
                case "aborted" -> assertThrows(SQLException.class, () -> Transactions.query(connection, "SELECT 1 / 0"));
                case "commit" -> connection.commit();
                case "error" -> throw new AssertionError("Ada");
                case "exception" -> throw new IllegalStateException("Ada's card\0 was declined");
                case "rollback" -> connection.rollback();
                default -> { }
            }
        });

        String failures = "SELECT concat_ws(' ', event_id, is_permanent, replace(excerpt, E'\\n', ' '))"
                + " FROM countersign.inbox_request WHERE excerpt IS NOT NULL ORDER BY event_id";
        Database.waitUntil(() -> column(failures).size() == 9);
        assertLinesMatch(List.of(
                "aborted f .*the handler caught an SQL error.*",
                "commit f .*the handler tried to commit.*",
                "constraint t .*effects_total_check.*",
                "error f java.lang.AssertionError: Ada",
                "exception f java.lang.IllegalStateException: Ada's card\uFFFD was declined",
                "payload t .*does not fit Placed: payload/total.*",
                "rollback f .*the handler ended its transaction.*",
                "version f .*no handler for version 2 of shop.order.placed.*",
                "withdrawn f .*expired or was withdrawn.*"), column(failures));
        assertEquals(List.of(), column(EFFECTS));
        assertEquals(List.of("withdrawn"), column(INBOX_ROWS));
        assertEquals(9, log.size());
        assertFalse(log.toString().matches("(?s).*\\bAda\\b.*"), log.toString());
        assertTrue(log.toString().contains("IllegalStateException\n\tat countersign.WorkerTest."), log.toString());
    }

    @ParameterizedTest
    @EnumSource
    @Timeout(10) // Hikari's own wait for a connection ends after 30 seconds
    void freesTheSlotAndTheConnectionOfAHandlerThatHangs(Framework framework) throws Exception {
        var late = new CompletableFuture<List<Boolean>>();
        offer(PLACED.contract(), "hangs", 1, 7, "700 ms");
        start(framework, 1, (connection, event) -> {
            if (event.id().equals("hangs")) {
                writeAndHang(connection, event);
                late.complete(List.of(connection.isClosed(), Thread.interrupted()));
            }
            write(connection, event);
        });
        entered.acquire();

        offer("next");
        awaitApplied("next");
        stop();
        resume.complete(null);
        assertEquals(List.of(true, true), late.get());
        assertEquals(List.of("next"), column(EFFECTS));
    }

    @ParameterizedTest
    @EnumSource
    @Timeout(10)
    void refillsAnExhaustedPoolAfterAStatementHangs(Framework framework) throws Exception {
        offer(PLACED.contract(), "hangs", 1, 7, "700 ms");
        start(framework, 1, (connection, event) -> {
            if (event.id().equals("hangs")) {
                connection.createStatement().execute("SET LOCAL statement_timeout = 0");
                entered.release();
                connection.createStatement().execute("SELECT pg_sleep(2)");
            }
            write(connection, event);
        });
        entered.acquire();

        offer("next");
        awaitApplied("next");
    }

    @Test
    void claimsNoMoreThanThePoolCanRun() throws Exception {
        List<Integer> claimed = new CopyOnWriteArrayList<>();
        offer("a", "b", "c");
        start(Framework.JDBC, 1, (connection, event) -> {
            claimed.add(column(CLAIMED).size());
            write(connection, event);
        });

        awaitApplied("a", "b", "c");
        assertEquals(List.of(1, 1, 1), claimed);
    }

    @Test
    void readsAnEventThatIsTooLargeForItsClaim() throws Exception {
        offer(PLACED.contract(), "a", 1, "7" + " ".repeat(100_000), "1 minute");
        start(Framework.JDBC, 1, this::write);
        awaitApplied("a");
    }

    @Test
    void outlivesAFaultyPoolAndGivesBackARequestThatGetsNoConnection() throws Exception {
        var borrowed = new AtomicInteger();
        var faulty = new DelegatingDataSource(pool) {
            @Override
            public Connection getConnection() throws SQLException {
                // The borrowers are a claim, its retry, and the handler.
                switch (borrowed.incrementAndGet()) {
                    case 1 -> throw new LinkageError();
                    case 3 -> resume.join();
                    default -> { }
                }
                return super.getConnection();
            }
        };
        offer(PLACED.contract(), "a", 1, 7, "4 seconds");
        start(() -> {
            INBOX.run(faulty, (connection, event) -> write(connection, new TypedEvent<>(event.received(), new Placed(7))), 1);
            return Thread.interrupted();
        });

        awaitApplied("a");
        assertTrue(log.toString().matches("(?s).*LinkageError.*its event is offered again.*"), log.toString());
    }

    @Test
    void sharesTheStoredTextAmongCausesAndSuppressedExceptions() {
        Throwable error = new SQLException("the root", "40001");
        for (int depth = 0; depth < 20; depth++) {
            error = new IllegalStateException("x".repeat(1000), error);
        }
        error.addSuppressed(new ArithmeticException("the cleanup"));

        var failure = new Failure(error);
        assertTrue(failure.text().length() <= 512);
        assertTrue(failure.text().matches("(?s).*xxx.*the root.*the cleanup"), failure.text());
        assertTrue(failure.trace().contains("SQLException, from java.lang.ArithmeticException, SQLSTATE 40001"), failure.trace());
    }

    @Test
    void stopsClaimingAndWaitsForRunningHandlers() throws Exception {
        offer("a", "b", "c", "d", "e");
        start(Framework.JDBC, 5, this::writeAndHang);
        entered.acquire(4);

        thread.interrupt();
        assertThrows(TimeoutException.class, () -> worker.get(200, MILLISECONDS));
        resume.complete(null);
        worker.get();
        assertEquals(List.of("a", "b", "c", "d"), column(EFFECTS));
        assertEquals(List.of(), column(CLAIMED));
    }

    @Test
    void recoversFromALostConnection() throws Exception {
        offer("a");
        start(Framework.JDBC, 1, this::write);
        awaitApplied("a");

        Database.waitUntil(() -> {
            column("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'worker'");
            return log.toString().contains("cannot claim requests, and will retry");
        });
        offer("b");
        awaitApplied("a", "b");
    }

    @Test
    void namesTheRemedyForAWrongSetup() {
        Handlers handlers = new Handlers().on(PLACED, this::write);
        assertThrows(IllegalArgumentException.class, () -> INBOX.run(pool, new Handlers(), 1));
        assertThrows(IllegalArgumentException.class, () -> INBOX.run(pool, handlers, 0));

        pool.addDataSourceProperty("options", "-c role=countersign_business");
        String denied = assertThrows(SQLException.class, () -> INBOX.run(pool, handlers, 1)).getMessage();
        assertTrue(denied.contains("GRANT countersign_consumer TO"), denied);
    }

    @Test
    @Tag("extended")
    void checksItsModelsAgainstALateSchema() throws Exception {
        record Misspelled(int totl) {}
        Handlers handlers = new Handlers().on(new EventType<>(PLACED.contract(), Misspelled.class, 1), (_, _) -> { });
        var refusal = new FutureTask<>(() -> assertThrows(HandlerMismatch.class, () -> INBOX.run(pool, handlers, 1)));

        database.jdbc.execute("ALTER SCHEMA countersign RENAME TO late");
        try {
            Thread.ofPlatform().daemon().start(refusal);
            Database.waitUntil(() -> log.toString().contains("run `countersign migrate`"));
        } finally {
            database.jdbc.execute("ALTER SCHEMA late RENAME TO countersign");
        }
        assertTrue(refusal.get().getMessage().contains("payload/totl"));
    }

    @Test
    @Tag("extended")
    @Timeout(90)
    void waitsAMinuteForAMissingFunction() {
        Handlers handlers = new Handlers().on(PLACED, this::write);
        database.jdbc.execute("ALTER FUNCTION countersign.take_requests RENAME TO absent");
        try {
            long started = System.nanoTime();
            String missing = assertThrows(SQLException.class, () -> INBOX.run(database.pool, handlers, 1)).getMessage();
            assertTrue(System.nanoTime() - started >= SECONDS.toNanos(59));
            assertTrue(missing.contains("run `countersign migrate`; a worker must connect to the database of"), missing);
        } finally {
            database.jdbc.execute("ALTER FUNCTION countersign.absent RENAME TO take_requests");
        }
    }
}
