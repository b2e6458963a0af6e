package countersign;

import static countersign.Handlers.outsideTransaction;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertLinesMatch;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Proxy;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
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
import java.util.stream.IntStream;
import java.util.stream.Stream;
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
import org.junit.jupiter.params.provider.ValueSource;
import org.postgresql.core.BaseConnection;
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
    /** Each failed request's event, with its delay or with its kind and text. */
    private static final String OUTCOMES = """
            SELECT event_id || ' ' || coalesce(postponed_for::text, CASE WHEN is_final THEN 'rejected ' ELSE 'failed ' END || excerpt)
              FROM countersign.inbox_request JOIN countersign.inbox_claim USING (token) WHERE is_permanent IS NOT NULL ORDER BY event_id""";

    private static Database database;

    private final List<String> log = new CopyOnWriteArrayList<>();
    private final CompletableFuture<Void> resume = new CompletableFuture<>();
    private final Semaphore entered = new Semaphore(0);
    private HikariDataSource pool;
    private Inbox inbox = INBOX;
    private Framework framework;
    private FutureTask<Boolean> worker;
    private Thread thread;

    @BeforeAll
    static void createDatabase(@TempDir Path directory) throws Exception {
        database = Database.withContract(directory);
        database.jdbc.execute("CREATE TABLE effects (event_id text, total integer CHECK (total >= 0));"
                + " GRANT INSERT ON effects TO countersign_consumer");
        // No serve renews the offer of a request that a worker has given back.
        database.jdbc.execute("ALTER TABLE countersign.inbox_request ALTER expires_at SET DEFAULT now() + interval '1 hour'");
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
                                                  '{NULL}', ARRAY['{"countersign-attempt": "2"}'], ARRAY['%s'::bytea]);
                UPDATE countersign.inbox_request SET expires_at = 'infinity' WHERE event_id = '%2$s'
                """.formatted(timeout, id, contract, body));
    }

    private static void offer(String... ids) {
        for (String id : ids) {
            offer(PLACED.contract(), id, 1, 7, "1 minute");
        }
    }

    private void start(Framework chosen, int connections, Handlers.Handler<Placed> handler) {
        start(chosen, connections, new Handlers().on(PLACED, handler), 4);
    }

    private void start(Framework chosen, int connections, Handlers handlers, int concurrency) {
        framework = chosen;
        pool.setMaximumPoolSize(connections);

        start(() -> {
            switch (framework) {
                case JDBC -> inbox.run(pool, handlers, concurrency);
                case SPRING -> new SpringInbox(inbox, new JdbcTransactionManager(pool)).run(pool, handlers, concurrency);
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
        assertTrue(log.toString().contains("the worker of billing failed temporarily to apply event exception (shop.order.placed, attempt 2):"
                + " java.lang.IllegalStateException\n\tat countersign.WorkerTest."), log.toString());
        assertTrue(log.toString().contains("MissingHandlerException: no handler for version 2"), log.toString());
    }

    @ParameterizedTest
    @EnumSource
    void rollsBackAHandlerThatPostponesOrRejectsItsEvent(Framework framework) throws Exception {
        offer("later", "never");
        start(framework, 1, (connection, event) -> {
            write(connection, event);
            throw new IllegalStateException("wrapped", event.id().equals("later") ? new RetryLater(Duration.ofSeconds(90)) : new Reject("Ada"));
        });

        Database.waitUntil(() -> column(OUTCOMES).size() == 2);
        assertEquals(List.of("later 00:01:30", "never rejected java.lang.IllegalStateException: wrapped\nfrom countersign.Reject: Ada"), column(OUTCOMES));
        assertEquals(List.of(), column(EFFECTS));
        assertFalse(log.toString().matches("(?s).*(Ada|later).*"), log.toString());
    }

    @Test
    void moreHandlersThanConnectionsWaitOutsideATransactionAndKeepTheirClaims() throws Exception {
        offer(IntStream.range(1, 20).mapToObj(number -> "e-" + number).toArray(String[]::new));
        offer(PLACED.contract(), "large", 1, "7" + " ".repeat(100_000), "1 minute");
        start(Framework.JDBC, 2, new Handlers().on("shop.order.paid", (_, _) -> { }).on(PLACED, outsideTransaction(_ -> {
            entered.release();
            resume.join();
        })), 21);

        entered.acquire(20);
        offer("shop.order.paid", "paid", 1, 7, "1 minute");
        Database.waitUntil(() -> column(INBOX_ROWS).equals(List.of("paid")));

        database.jdbc.execute("UPDATE countersign.inbox_claim SET alive_until = now()");
        Database.waitUntil(() -> column("SELECT token FROM countersign.inbox_claim WHERE alive_until > now()").size() == 20);
        resume.complete(null);
        Database.waitUntil(() -> column(INBOX_ROWS).size() == 21);
        assertEquals(List.of(), log);
    }

    @ParameterizedTest
    @ValueSource(strings = {"applied", "00:10:00", "rejected countersign.Reject: no"})
    void anOutageAfterAHandlerOutsideATransactionDoesNotLoseItsOutcome(String outcome) throws Exception {
        var refusals = new AtomicInteger();
        var faulty = new DelegatingDataSource(pool) {
            @Override
            public Connection getConnection() throws SQLException {
                if (refusals.getAndDecrement() > 0) {
                    throw new SQLException("an outage");
                }
                return super.getConnection();
            }
        };
        offer("a");
        start(() -> {
            INBOX.run(faulty, outsideTransaction(_ -> {
                refusals.set(2);
                if (!outcome.equals("applied")) {
                    throw outcome.startsWith("rejected") ? new Reject("no") : new RetryLater(Duration.ofMinutes(10));
                }
            }), 1);
            return Thread.interrupted();
        });

        String recorded = outcome.equals("applied") ? "SELECT event_id || ' applied' FROM countersign.inbox_consumption" : OUTCOMES;
        Database.waitUntil(() -> !column(recorded).isEmpty() || log.toString().contains("cannot record"));
        assertEquals(List.of("a " + outcome), column(recorded));
    }

    @Test
    void theTimeoutEndsASocketReadOutsideATransaction() throws Exception {
        try (var silent = new ServerSocket(0, 1, InetAddress.getLoopbackAddress())) {
            offer(PLACED.contract(), "hangs", 1, 7, "700 ms");
            start(Framework.JDBC, 1, outsideTransaction(_ -> {
                try (var socket = new Socket(silent.getInetAddress(), silent.getLocalPort())) {
                    socket.getInputStream().read();
                } finally {
                    entered.release();
                }
            }));

            entered.acquire();
            stop();
        }
        assertLinesMatch(List.of(".* event hangs .* exceeded the subscription's timeout"), log);
        assertEquals(List.of(), column(OUTCOMES));
    }

    @ParameterizedTest
    @EnumSource
    void cancelsATransactionAtTheLimitOfAStopAndGivesItsClaimBack(Framework framework) throws Exception {
        inbox = INBOX.withStopLimit(Duration.ofMillis(100));
        var cancelled = new CompletableFuture<Boolean>();
        offer("slow");
        start(framework, 1, (connection, event) -> {
            write(connection, event);
            entered.release();
            assertThrows(InterruptedException.class, () -> Thread.sleep(60_000));
            cancelled.complete(connection.isClosed());
        });

        entered.acquire();
        stop();
        assertTrue(cancelled.get());
        assertEquals(List.of("false"), column("SELECT is_claimed::text FROM countersign.inbox_request"));
        assertEquals(List.of(), column(EFFECTS));
    }

    @Test
    void aStopGivesBackOnlyTheClaimsOfOutsideHandlersThatHaveEndedWithoutAResult() throws Exception {
        inbox = INBOX.withStopLimit(Duration.ofMillis(100));
        offer("fails", "ignores", "rejects", "returns");
        start(Framework.JDBC, 2, outsideTransaction(event -> {
            entered.release();
            var cancellation = assertThrows(InterruptedException.class, () -> Thread.sleep(60_000));
            switch (event.id()) {
                case "fails" -> throw cancellation;
                case "ignores" -> resume.join();
                case "rejects" -> throw new Reject("bounced");
                default -> { }
            }
        }));

        entered.acquire(4);
        stop();
        assertEquals(List.of("returns"), column(INBOX_ROWS));
        assertEquals(List.of("ignores", "rejects"), column(CLAIMED));
        assertEquals(List.of("rejects rejected countersign.Reject: bounced"), column(OUTCOMES));
    }

    @Test
    void aStopGivesBackTheEventOfAnOutsideHandlerThatRestoresTheInterruptAndReturns() throws Exception {
        inbox = INBOX.withStopLimit(Duration.ofMillis(100));
        offer("unsent");
        start(Framework.JDBC, 1, outsideTransaction(_ -> {
            entered.release();
            try {
                Thread.sleep(60_000);
            } catch (InterruptedException _) {
                Thread.currentThread().interrupt();
            }
        }));

        entered.acquire();
        stop();
        assertEquals(List.of(), column(INBOX_ROWS));
        assertEquals(List.of("false"), column("SELECT is_claimed::text FROM countersign.inbox_request"));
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
        assertTrue(failure.summary().contains("SQLException, from java.lang.ArithmeticException, SQLSTATE 40001"), failure.summary());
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

    /** With two connections, the idle worker waits for a notification. */
    @ParameterizedTest
    @ValueSource(ints = {1, 2})
    void recoversFromALostConnection(int connections) throws Exception {
        offer("a");
        start(Framework.JDBC, connections, this::write);
        awaitApplied("a");

        Database.waitUntil(() -> {
            column("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'worker'");
            return log.toString().contains("cannot claim requests, and will retry");
        });
        offer("b");
        awaitApplied("a", "b");
    }

    /** Sees each call of a connection or its driver before it runs. A result other than null replaces the call. */
    private interface Interceptor {
        Object before(Connection connection, String method, Object argument) throws Exception;
    }

    private static <T extends Connection> T intercept(Class<T> type, T connection, Interceptor interceptor) {
        return type.cast(Proxy.newProxyInstance(type.getClassLoader(), new Class<?>[] {type}, (_, method, arguments) -> {
            try {
                Object replaced = interceptor.before(connection, method.getName(), arguments == null ? null : arguments[0]);
                Object result = replaced != null ? replaced : method.invoke(connection, arguments);
                return result instanceof BaseConnection driver ? intercept(BaseConnection.class, driver, interceptor) : result;
            } catch (InvocationTargetException error) {
                throw error.getCause();
            }
        }));
    }

    /** Returns the worker's steps so far. A connection that returns to the pool while it listens is a step too. */
    private List<String> startObserved(int connections, Interceptor interceptor) {
        List<String> steps = new CopyOnWriteArrayList<>();
        Interceptor observer = (connection, method, argument) -> {
            if (method.equals("getNotifications")) {
                steps.add("wait");
            } else if (method.equals("prepareStatement") && argument.toString().matches(".*(take|listen_for)_requests.*")) {
                steps.add(argument.toString().contains("listen") ? "listen" : "claim");
            } else if (method.equals("close") && (Transactions.query(connection, "SELECT max(name) FROM pg_listening_channels() name") != null
                    || connection.unwrap(BaseConnection.class).getNotifications().length > 0)) {
                steps.add("leak");
            }
            return interceptor.before(connection, method, argument);
        };
        var observed = new DelegatingDataSource(pool) {
            @Override
            public Connection getConnection() throws SQLException {
                return intercept(Connection.class, super.getConnection(), observer);
            }
        };

        pool.setMaximumPoolSize(connections);
        start(() -> {
            INBOX.run(observed, new Handlers().on(PLACED, (connection, event) -> {
                steps.add("handle");
                write(connection, event);
            }), 1);
            return Thread.interrupted();
        });
        return steps;
    }

    @Test
    void anOfferWakesAnIdleWorker() throws Exception {
        var waits = new AtomicInteger();
        List<String> steps = startObserved(2, (connection, method, _) -> {
            if (!method.equals("getNotifications") || waits.incrementAndGet() > 1) {
                return null;
            }

            offer("a");
            var notifications = connection.unwrap(BaseConnection.class).getNotifications(20_000);
            Transactions.query(connection, "SELECT pg_notify(name, '') FROM pg_listening_channels() name"); // stays in the buffer
            return notifications;
        });

        Database.waitUntil(() -> steps.size() >= 6);
        assertEquals(List.of("claim", "listen", "claim", "wait", "claim", "handle"), List.copyOf(steps).subList(0, 6));
    }

    @Test
    void claimsAnOfferThatPrecedesItsListening() throws Exception {
        var listens = new AtomicInteger();
        List<String> steps = startObserved(2, (_, _, argument) -> {
            if (argument instanceof String sql && sql.contains("listen_for_requests") && listens.incrementAndGet() == 1) {
                offer("a");
            }
            return null;
        });

        Database.waitUntil(() -> steps.size() >= 4);
        assertEquals(List.of("claim", "listen", "claim", "handle"), List.copyOf(steps).subList(0, 4));
    }

    @Test
    void aStopEndsTheWaitForANotification() throws Exception {
        List<String> steps = startObserved(2, (_, method, _) -> {
            if (method.equals("getNotifications")) {
                entered.release();
                resume.join();
            }
            return null;
        });

        entered.acquire();
        thread.interrupt();
        Database.waitUntil(() -> Stream.of(thread.getStackTrace()).anyMatch(frame -> frame.getMethodName().equals("endsWithin")));
        resume.complete(null);
        worker.get();
        assertEquals(List.of("claim", "listen", "claim", "wait"), steps);
    }

    @Test
    void pollsBehindAPooler() throws Exception {
        List<String> steps = startObserved(2, (_, method, _) -> method.equals("getBackendPID") ? -7 : null);

        Database.waitUntil(() -> steps.size() >= 5);
        assertEquals(List.of("claim", "listen", "claim", "claim", "claim"), List.copyOf(steps).subList(0, 5));
    }

    @Test
    void pollsOnThePoolsLastConnection() throws Exception {
        List<String> steps = startObserved(1, (_, _, _) -> null);

        Database.waitUntil(() -> steps.size() >= 3);
        assertEquals(List.of("claim", "claim", "claim"), List.copyOf(steps).subList(0, 3));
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
