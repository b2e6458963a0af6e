package countersign;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import countersign.HandlerTransactionException.Reason;
import countersign.Shop.Order;
import countersign.Shop.Placed;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.transaction.RollbackException;
import jakarta.transaction.TransactionManager;
import java.io.IOException;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.FutureTask;
import java.util.function.Consumer;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.hibernate.Session;
import org.hibernate.engine.spi.SessionImplementor;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.Arguments;
import org.junit.jupiter.params.provider.MethodSource;
import org.postgresql.core.BaseConnection;
import org.springframework.dao.DataIntegrityViolationException;
import org.springframework.dao.QueryTimeoutException;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.transaction.CannotCreateTransactionException;
import org.springframework.transaction.IllegalTransactionStateException;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.TransactionTimedOutException;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** {@code handle} returns only if the receipt and all of the handler's effects were committed, whatever the handler does. */
class HandleTest {
    private static final Inbox INBOX = new Inbox("billing");
    private static final Event EVENT = new Event("e-1", new byte[] {1});
    private static final String DUPLICATE_KEY = "INSERT INTO orders VALUES ('hunter2', 9), ('hunter2', 9)";
    private static final List<Integer> ALL_EFFECTS = List.of(1, 2);

    private static Database database;
    private static HikariDataSource manualPool;
    private static Outbox outbox;
    private static EntityManager entityManager;
    private static PlatformTransactionManager jdbcManager;
    private static PlatformTransactionManager jpaManager;
    private static Narayana narayana;

    private interface Action {
        void run(Connection connection) throws Exception;
    }

    private interface Delivery {
        boolean run(Action action) throws Exception;
    }

    /**
     * A place where the application's code runs. Its delivery writes effects 1 and 2, and runs an action in that place.
     * {@code manager} is null outside Spring. The guard is already closed in a place that is not {@code guarded}.
     */
    private record Place(String name, PlatformTransactionManager manager, boolean guarded, Delivery delivery) {
        @Override
        public String toString() {
            return name;
        }
    }

    /** {@code expected} is a {@link Reason}, the class of an error among the causes, or null if the delivery succeeds. */
    private record Behavior(String name, Object expected, Action action) {
        @Override
        public String toString() {
            return name;
        }
    }

    @BeforeAll
    static void start(@TempDir Path directory) throws Exception {
        database = Database.withContract(directory);
        manualPool = database.pool(false);
        outbox = new Outbox(database.contracts);
        EntityManagerFactory factory = database.jpa(Map.of(), Order.class);
        entityManager = SharedEntityManagerCreator.createSharedEntityManager(factory);
        jdbcManager = new JdbcTransactionManager(database.pool);
        jpaManager = new JpaTransactionManager(factory);
        narayana = new Narayana(database);
    }

    @AfterEach
    void empty() {
        assertFalse(TransactionSynchronizationManager.isSynchronizationActive());
        database.empty();
    }

    @AfterAll
    static void stop() {
        narayana.close();
        manualPool.close();
        database.close();
    }

    private static void execute(Connection connection, String sql) throws SQLException {
        try (var statement = connection.createStatement()) {
            statement.execute(sql);
        }
    }

    private static void write(Connection connection, int effect) throws SQLException {
        execute(connection, "INSERT INTO orders VALUES (gen_random_uuid(), " + effect + ")");
    }

    private static Order persist(int effect) {
        var order = new Order(UUID.randomUUID().toString(), effect);
        entityManager.persist(order);
        return order;
    }

    private static Connection springConnection() {
        return DataSourceUtils.getConnection(database.pool);
    }

    private static List<Integer> effects() {
        return database.jdbc.queryForList("SELECT total FROM orders ORDER BY total", Integer.class);
    }

    private static boolean hasReceipt() {
        return database.jdbc.queryForObject("SELECT EXISTS (TABLE countersign.inbox_receipt)", Boolean.class);
    }

    private static Runnable callback(Action action) {
        return () -> {
            try {
                action.run(springConnection());
            } catch (RuntimeException error) {
                throw error;
            } catch (Exception error) {
                throw new RuntimeException(error);
            }
        };
    }

    private static Action thenWrite(Action action) {
        return connection -> {
            action.run(connection);
            write(connection, 2);
        };
    }

    private static Place jdbc(String name, DataSource pool) {
        return new Place(name, null, true, action -> {
            try (Connection connection = pool.getConnection()) {
                return INBOX.handle(connection, EVENT, open -> {
                    write(open, 1);
                    thenWrite(action).run(open);
                });
            }
        });
    }

    private interface FrameworkHandler {
        void run(Action action) throws Exception;
    }

    private static Place spring(String name, PlatformTransactionManager manager, boolean guarded, FrameworkHandler handler) {
        return new Place(name, manager, guarded,
                action -> new SpringInbox(INBOX, manager).handle(EVENT, () -> handler.run(action)));
    }

    private static void inBeforeCommit(Action action) throws SQLException {
        write(springConnection(), 1);
        TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
            @Override
            public void beforeCommit(boolean readOnly) {
                callback(thenWrite(action)).run();
            }
        });
    }

    private static void inBeforeCompletion(Action action) throws SQLException {
        write(springConnection(), 1);
        write(springConnection(), 2);
        TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
            @Override
            public void beforeCompletion() {
                callback(action).run();
            }
        });
    }

    static Stream<Place> handlers() {
        return Stream.of(
                jdbc("JDBC handler", database.pool),
                jdbc("JDBC handler, pool without auto-commit", manualPool),
                spring("Spring JDBC handler", jdbcManager, true, action -> {
                    database.jdbc.update("INSERT INTO orders VALUES (gen_random_uuid(), 1)");
                    thenWrite(action).run(springConnection());
                }),
                spring("Spring JPA handler", jpaManager, true, action -> {
                    persist(1);
                    entityManager.flush();
                    action.run(springConnection());
                    persist(2);
                }));
    }

    private static Stream<Place> callbacks() {
        return Stream.of(
                spring("Spring JDBC beforeCommit", jdbcManager, true, HandleTest::inBeforeCommit),
                spring("Spring JPA beforeCommit", jpaManager, true, HandleTest::inBeforeCommit),
                spring("Spring JPA entity callback", jpaManager, true, action -> {
                    Order order = persist(0);
                    entityManager.flush();
                    order.afterUpdate = callback(thenWrite(action));
                    order.total = 1;
                }),
                spring("Spring JDBC beforeCompletion", jdbcManager, false, HandleTest::inBeforeCompletion),
                spring("Spring JPA beforeCompletion", jpaManager, false, HandleTest::inBeforeCompletion));
    }

    private static Place jta(String name, boolean guarded, FrameworkHandler handler) {
        return new Place(name, null, guarded, action -> narayana.inbox.handle(EVENT, () -> handler.run(action)));
    }

    private static Runnable jtaCallback(Action action) {
        return () -> narayana.withConnection(action::run);
    }

    private static Stream<Place> jtaPlaces() {
        return Stream.of(
                jta("JTA handler", true, action -> {
                    narayana.persist(1);
                    narayana.entityManager.flush();
                    jtaCallback(action).run();
                    narayana.persist(2);
                }),
                jta("JTA entity callback", true, action -> {
                    Order order = narayana.persist(0);
                    narayana.entityManager.flush();
                    order.afterUpdate = jtaCallback(thenWrite(action));
                    order.total = 1;
                }),
                jta("JTA beforeCompletion", true, action -> {
                    narayana.persist(1);
                    narayana.manager.getTransaction().registerSynchronization(
                            Narayana.beforeCompletion(jtaCallback(thenWrite(action))));
                }),
                jta("JTA interposed beforeCompletion", false, action -> {
                    narayana.persist(1);
                    narayana.persist(2);
                    narayana.registry.registerInterposedSynchronization(Narayana.beforeCompletion(jtaCallback(action)));
                }));
    }

    /** Agroal itself rejects JDBC's transaction methods, so those also run on the driver's connection. */
    private static Stream<Behavior> onAgroal(Behavior behavior) {
        var unwrapped = new Behavior(behavior.name + " on the driver's connection", behavior.expected,
                connection -> behavior.action.run(connection.unwrap(BaseConnection.class)));
        return switch (behavior.name) {
            case "uses savepoints", "commits", "turns auto-commit on", "rolls back" ->
                    Stream.of(unwrapped, new Behavior(behavior.name, SQLException.class, behavior.action));
            case "commits and ignores the error" -> Stream.of(unwrapped, new Behavior(behavior.name, null, behavior.action));
            default -> Stream.of(behavior);
        };
    }

    /** The ways in which a handler can use the transaction manager. */
    private static Stream<Behavior> jtaBehaviors() {
        TransactionManager manager = narayana.manager;
        return Stream.of(
                new Behavior("suspends and resumes", null, connection -> manager.resume(manager.suspend())),
                new Behavior("suspends", Reason.ENDED, connection -> manager.suspend()),
                new Behavior("commits", RollbackException.class, connection -> manager.commit()),
                new Behavior("rolls back", Reason.ENDED, connection -> manager.rollback()),
                new Behavior("rolls back and begins", Reason.ENDED, connection -> {
                    manager.rollback();
                    manager.begin();
                    narayana.persist(9);
                }),
                new Behavior("sets rollback-only", Reason.ROLLBACK_ONLY, connection -> manager.setRollbackOnly()),
                new Behavior("swallows a rejected append", Reason.ROLLBACK_ONLY, connection -> assertThrows(
                        JtaException.class, () -> narayana.outbox.append("shop.order.placed", "a", new Placed(-1)))));
    }

    static Stream<Arguments> jtaTable() {
        Place lastStep = jta("JTA handler, through JTA,", true, action -> {
            narayana.persist(1);
            narayana.persist(2);
            action.run(null);
        });
        return Stream.concat(
                jtaPlaces().flatMap(place -> behaviors(place).flatMap(HandleTest::onAgroal).map(one -> Arguments.of(place, one))),
                jtaBehaviors().map(behavior -> Arguments.of(lastStep, behavior)));
    }

    private static Stream<Behavior> behaviors(Place place) {
        var behaviors = new ArrayList<>(List.of(
                new Behavior("does nothing wrong", null, connection -> {}),
                new Behavior("uses savepoints", null, connection -> {
                    var savepoint = connection.setSavepoint();
                    write(connection, 9);
                    assertThrows(SQLException.class, () -> execute(connection, DUPLICATE_KEY));
                    connection.rollback(savepoint);
                    connection.releaseSavepoint(savepoint);
                }),
                new Behavior("commits", Reason.COMMITTED, Connection::commit),
                new Behavior("sends COMMIT", Reason.COMMITTED, connection -> execute(connection, "COMMIT")),
                new Behavior("turns auto-commit on", Reason.COMMITTED, connection -> connection.setAutoCommit(true)),
                new Behavior("commits and ignores the error", Reason.ENDED, ignoringErrors(Connection::commit)),
                new Behavior("rolls back", Reason.ENDED, Connection::rollback),
                new Behavior("sends ROLLBACK", Reason.ENDED, connection -> execute(connection, "ROLLBACK")),
                new Behavior("rolls back and begins", Reason.ENDED, connection -> execute(connection, "ROLLBACK; BEGIN")),
                new Behavior("swallows an error", Reason.ABORTED, ignoringErrors(open -> execute(open, DUPLICATE_KEY))),
                new Behavior("swallows a rejected append", Reason.ABORTED,
                        ignoringErrors(connection -> outbox.append(connection, "shop.order.placed", "a", new Placed(-1)))),
                new Behavior("is interrupted and returns", Reason.INTERRUPTED, open -> Thread.currentThread().interrupt()),
                new Behavior("is interrupted and throws", InterruptedException.class, connection -> {
                    Thread.currentThread().interrupt();
                    Thread.currentThread().join();
                }),
                new Behavior("misuses the driver", SQLException.class, open -> open.prepareStatement("SELECT ?").setInt(2, 0)),
                new Behavior("cannot open another connection", SQLException.class, open -> failingLogin().getConnection()),
                new Behavior("throws", ArithmeticException.class, connection -> Math.floorDiv(1, 0)),
                new Behavior("throws a checked exception", IOException.class, connection -> {
                    throw new IOException();
                }),
                new Behavior("throws an Error", StackOverflowError.class, connection -> {
                    throw new StackOverflowError();
                }),
                new Behavior("hangs until a statement timeout", SQLException.class,
                        connection -> execute(connection, "SET LOCAL statement_timeout = 20; SELECT pg_sleep(600)")),
                new Behavior("blocks until its session is ended", SQLException.class, connection -> {
                    String pid = Transactions.query(connection, "SELECT pg_backend_pid()");
                    try (Connection observer = manualPool.getConnection()) {
                        execute(connection, "SET LOCAL idle_in_transaction_session_timeout = 1");
                        Database.waitUntil(() -> Transactions.query(
                                observer, "SELECT max(pid) FROM pg_locks WHERE pid = ?::int", pid) == null);
                    }
                })));
        if (place.manager != null) {
            behaviors.add(new Behavior("sets rollback-only", Reason.ROLLBACK_ONLY, connection ->
                    new TransactionTemplate(place.manager).executeWithoutResult(TransactionStatus::setRollbackOnly)));
            behaviors.add(new Behavior("outlasts the transaction's timeout", TransactionTimedOutException.class,
                    connection -> database.transactionHolder().setTimeoutInMillis(0)));
            behaviors.add(new Behavior("throws a TransactionException", CannotCreateTransactionException.class, connection -> {
                throw new CannotCreateTransactionException("as REQUIRES_NEW does when the pool is exhausted");
            }));
        }
        return behaviors.stream();
    }

    /** Its login fails with 22023, as it does when the server lacks the JVM's time zone. */
    private static DataSource failingLogin() {
        return new DriverManagerDataSource(database.url() + "&options=-c%20TimeZone%3DNowhere/Else");
    }

    private static Action ignoringErrors(Action action) {
        return connection -> {
            try {
                action.run(connection);
            } catch (SQLException ignored) {
                // This is the mistake under test.
            }
        };
    }

    static Stream<Arguments> table() {
        return Stream.concat(handlers(), callbacks())
                .flatMap(place -> behaviors(place).map(behavior -> Arguments.of(place, behavior)));
    }

    @ParameterizedTest(name = "{0} {1}")
    @MethodSource({"table", "jtaTable"})
    void acknowledgesOnlyCommittedEffects(Place place, Behavior behavior) throws Exception {
        Throwable failure = null;
        try {
            place.delivery.run(behavior.action);
        } catch (Exception | StackOverflowError error) {
            failure = error;
        } finally {
            Thread.interrupted();
        }
        assertEquals(0, database.pool.getHikariPoolMXBean().getActiveConnections(), "leaked connections");
        narayana.assertIdle();
        boolean committed = hasReceipt();
        assertTrue(committed || failure != null, "acknowledged without a receipt");
        assertEquals(committed ? ALL_EFFECTS : List.of(), effects());

        if (behavior.expected == null) {
            assertNull(failure);
        } else if (place.guarded) {
            assertFalse(committed);
            assertFalse(Inbox.isPermanentFailure(failure));
            if (behavior.expected instanceof Class<?> type) {
                assertTrue(HandlerGuard.causes(failure).anyMatch(type::isInstance), failure.toString());
            } else {
                assertEquals(behavior.expected, assertInstanceOf(HandlerTransactionException.class, failure).reason());
            }
        }

        assertEquals(!committed, place.delivery.run(connection -> {}), "the redelivery ran the handler");
        assertEquals(ALL_EFFECTS, effects());
    }

    private static HandlerTransactionException assertMisuse(Reason reason, Executable delivery) {
        var error = assertThrows(HandlerTransactionException.class, delivery);
        assertEquals(reason, error.reason());
        return error;
    }

    @ParameterizedTest
    @MethodSource("handlers")
    void redeliveryWaitsForABlockedHandlerAndTakesOver(Place place) throws Exception {
        var redelivery = new FutureTask<>(() -> place.delivery.run(connection -> {}));
        assertThrows(Exception.class, () -> place.delivery.run(connection -> {
            String pid = Transactions.query(connection, "SELECT pg_backend_pid()");
            new Thread(redelivery).start();
            Database.awaitWaiter(connection, redelivery);
            try (Connection operator = manualPool.getConnection()) {
                Transactions.query(operator, "SELECT pg_terminate_backend(?::int)", pid);
            }
            redelivery.get();
        }));
        assertTrue(redelivery.get());
        assertEquals(ALL_EFFECTS, effects());
    }

    @ParameterizedTest
    @MethodSource("handlers")
    void reportsWritesThatCommittedAfterTheTransactionEnded(Place place) {
        var error = assertMisuse(Reason.ENDED, () -> place.delivery.run(connection -> {
            connection.rollback();
            connection.setAutoCommit(true);
            write(connection, 7);
        }));
        assertTrue(error.getMessage().contains("repeat on a retry"), error.getMessage());
        assertTrue(effects().contains(7));
        assertFalse(hasReceipt());
    }

    @ParameterizedTest
    @MethodSource("handlers")
    void onlyRejectedDataIsAPermanentFailure(Place place) throws Exception {
        assertTrue(Inbox.isPermanentFailure(
                assertThrows(SQLException.class, () -> place.delivery.run(open -> execute(open, DUPLICATE_KEY)))));
        assertFalse(Inbox.isPermanentFailure(assertThrows(Refused.class,
                () -> place.delivery.run(open -> outbox.append(open, "shop.order.placed", "a", new Placed(-1))))));
        database.jdbc.execute("SELECT countersign.receive_in_transaction('billing', 'e-1', 'other content')");
        assertTrue(Inbox.isPermanentFailure(
                assertThrows(InboxException.IdentityCollision.class, () -> place.delivery.run(open -> {}))));
    }

    @Test
    void aFailedLoginIsNotAPermanentFailure() {
        assertEquals("22023", assertThrows(SQLException.class, failingLogin()::getConnection).getSQLState());
        assertFalse(Inbox.isPermanentFailure(assertThrows(CannotCreateTransactionException.class,
                () -> new SpringInbox(INBOX, new JdbcTransactionManager(failingLogin())).handle(EVENT, () -> {}))));
    }

    @Test
    void aSavepointCannotRollBackSilently() {
        var nested = new TransactionTemplate(jdbcManager);
        nested.setPropagationBehavior(TransactionDefinition.PROPAGATION_NESTED);
        Runnable failing = () -> database.jdbc.execute(DUPLICATE_KEY);
        Runnable transactional = () -> new TransactionTemplate(jdbcManager).executeWithoutResult(status -> failing.run());
        for (Runnable swallowed : List.of(failing, transactional)) {
            assertThrows(RuntimeException.class, () -> new SpringInbox(INBOX, jdbcManager).handle(EVENT,
                    () -> nested.executeWithoutResult(status -> {
                        database.jdbc.update("INSERT INTO orders VALUES ('a', 1)");
                        assertThrows(DataIntegrityViolationException.class, swallowed::run);
                    })));
            assertFalse(hasReceipt());
        }
    }

    @Test
    void aSwallowedErrorIsNotQuoted() throws Exception {
        try (Connection connection = database.pool.getConnection()) {
            var error = assertMisuse(Reason.ABORTED,
                    () -> INBOX.handle(connection, EVENT, ignoringErrors(open -> execute(open, DUPLICATE_KEY))::run));
            assertFalse(HandlerGuard.causes(error).toList().toString().contains("hunter2"));
        }
    }

    @Test
    void aConstraintViolationInTheCommitsFlushIsPermanent() {
        database.jdbc.update("INSERT INTO orders VALUES ('a', 1)");
        assertTrue(Inbox.isPermanentFailure(assertThrows(DataIntegrityViolationException.class,
                () -> new SpringInbox(INBOX, jpaManager).handle(EVENT, () -> entityManager.persist(new Order("a", 2))))));
        assertFalse(hasReceipt());
    }

    @Test
    void detectsTheEndOfHibernatesTransaction() {
        Map<Reason, Consumer<Session>> mistakes = Map.of(
                Reason.COMMITTED, session -> session.getTransaction().commit(),
                Reason.ENDED, session -> session.getTransaction().rollback());
        mistakes.forEach((reason, mistake) -> assertMisuse(reason, () -> new SpringInbox(INBOX, jpaManager).handle(EVENT, () -> {
            persist(1);
            mistake.accept(entityManager.unwrap(SessionImplementor.class));
        })));
        assertEquals(List.of(), effects());
        assertFalse(hasReceipt());
    }

    @Test
    void afterCommitCallbacksRunOnlyAfterARealCommit() throws Exception {
        List<String> calls = new ArrayList<>();
        Place place = spring("", jdbcManager, false, action -> {
            inBeforeCompletion(action);
            TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                @Override
                public void afterCommit() {
                    calls.add("afterCommit");
                }
            });
        });
        assertMisuse(Reason.ROLLED_BACK_DURING_COMMIT, () -> place.delivery.run(open -> execute(open, DUPLICATE_KEY)));
        assertEquals(List.of(), calls);
        assertTrue(place.delivery.run(connection -> {}));
        assertEquals(List.of("afterCommit"), calls);
    }

    @Test
    void worksWhenHibernateReleasesTheConnectionAtTheCommit() {
        try (var factory = database.jpa(Map.of("hibernate.connection.handling_mode",
                "DELAYED_ACQUISITION_AND_RELEASE_AFTER_TRANSACTION"), Order.class)) {
            assertTrue(new SpringInbox(INBOX, new JpaTransactionManager(factory)).handle(EVENT,
                    () -> SharedEntityManagerCreator.createSharedEntityManager(factory).persist(new Order("a", 1))));
        }
        assertEquals(List.of(1), effects());
    }

    @Test
    void nestedPropagationRecoversInAHandler() {
        var nested = new TransactionTemplate(jdbcManager);
        nested.setPropagationBehavior(TransactionDefinition.PROPAGATION_NESTED);
        assertTrue(new SpringInbox(INBOX, jdbcManager).handle(EVENT, () -> {
            assertThrows(DataIntegrityViolationException.class, () -> nested.executeWithoutResult(
                    status -> outbox.append(database.pool, "shop.order.placed", "a", new Placed(-1))));
            database.jdbc.update("INSERT INTO orders VALUES ('a', 1)");
            outbox.append(database.pool, "shop.order.placed", "a", new Placed(1));
        }));
        database.assertCommitted(List.of(1), List.of(1));
    }

    @Test
    void refusesAConnectionThatIsInATransactionAndLeavesItIntact() throws Exception {
        try (Connection connection = manualPool.getConnection()) {
            write(connection, 1);
            assertMisuse(Reason.ALREADY_IN_TRANSACTION, () -> INBOX.handle(connection, EVENT, open -> write(open, 9)));
            connection.commit();
        }
        for (var manager : List.of(jdbcManager, jpaManager)) {
            new TransactionTemplate(manager).executeWithoutResult(status -> {
                // The driver has not sent BEGIN yet.
                assertMisuse(Reason.ALREADY_IN_TRANSACTION,
                        () -> INBOX.handle(springConnection(), EVENT, open -> write(open, 9)));
                assertMisuse(Reason.ALREADY_IN_TRANSACTION,
                        () -> new SpringInbox(INBOX, manager).handle(EVENT, () -> write(springConnection(), 9)));
                database.jdbc.update("INSERT INTO orders VALUES (gen_random_uuid(), 2)");
            });
        }
        assertEquals(List.of(1, 2, 2), effects());
        assertFalse(hasReceipt());
    }

    @Test
    void needsOnlyTheConsumerRoleAndRestoresAutoCommit() throws Exception {
        var consumer = new DriverManagerDataSource(database.url() + "&options=-c%20role%3Dcountersign_consumer");
        for (boolean autoCommit : List.of(true, false)) {
            try (Connection connection = consumer.getConnection()) {
                connection.setAutoCommit(autoCommit);
                var thrown = new IOException();
                assertSame(thrown, assertThrows(IOException.class, () -> INBOX.handle(connection, EVENT, open -> {
                    throw thrown;
                })));
                assertEquals(autoCommit, connection.getAutoCommit());
                assertTrue(INBOX.handle(connection, EVENT, open -> {}));
                assertEquals(autoCommit, connection.getAutoCommit());
            }
            database.empty();
        }
        assertTrue(new SpringInbox(INBOX, new JdbcTransactionManager(consumer)).handle(EVENT, () -> {}));
    }

    @Test
    void needsATransactionManagerWithAPostgresConnection() {
        var h2 = new JdbcTransactionManager(new DriverManagerDataSource("jdbc:h2:mem:"));
        assertThrows(IllegalTransactionStateException.class, () -> new SpringInbox(INBOX, h2).handle(EVENT, () -> {}));
    }

    @Test
    void usesTheIsolationLevelAndTimeoutOfTheDefinition() {
        var definition = new TransactionTemplate();
        definition.setIsolationLevel(TransactionDefinition.ISOLATION_SERIALIZABLE);
        definition.setTimeout(60);
        var inbox = new SpringInbox(INBOX, jdbcManager, definition);
        assertThrows(TransactionTimedOutException.class, () -> inbox.handle(EVENT, () -> {
            assertEquals("serializable", database.jdbc.queryForObject("SHOW transaction_isolation", String.class));
            assertNotNull(database.transactionHolder().getDeadline());
            database.transactionHolder().setTimeoutInMillis(0); // as if the handler had blocked until now
        }));
        assertFalse(hasReceipt());
    }

    @Test
    void receiveStopsWaitingAtTheTransactionTimeout() throws Exception {
        try (Connection other = manualPool.getConnection()) {
            INBOX.receive(other, EVENT);
            for (var manager : List.of(jdbcManager, jpaManager)) {
                var transactions = new TransactionTemplate(manager);
                transactions.setTimeout(60);
                assertThrows(QueryTimeoutException.class, () -> transactions.execute(status -> {
                    // Without the timeout, this ends the wait with another error.
                    database.jdbc.execute("SET LOCAL lock_timeout = '10s'");
                    database.transactionHolder().setTimeoutInSeconds(1);
                    return INBOX.receive(database.pool, EVENT);
                }));
            }
        }
    }

    @Test
    void aTimeoutOfAnAppendInBeforeCommitReleasesTheConnection() {
        assertThrows(RuntimeException.class, () -> new TransactionTemplate(jpaManager).execute(status -> {
            callback(connection -> inBeforeCommit(open -> {
                database.transactionHolder().setTimeoutInMillis(0);
                outbox.append(database.pool, "shop.order.placed", "a", new Placed(1));
            })).run();
            return null;
        }));
        assertEquals(0, database.pool.getHikariPoolMXBean().getActiveConnections());
        database.assertCommitted(List.of(), List.of());
    }

    /** JpaTransactionManager ignores the rollback-only flag that the timeout sets on the connection's holder. */
    @Test
    void aCaughtTimeoutOfAnAppendPreventsTheCommit() {
        assertThrows(RuntimeException.class, () -> new TransactionTemplate(jpaManager).executeWithoutResult(status -> {
            persist(1);
            database.transactionHolder().setTimeoutInMillis(0);
            assertThrows(QueryTimeoutException.class,
                    () -> outbox.append(database.pool, "shop.order.placed", "a", new Placed(1)));
        }));
        database.assertCommitted(List.of(), List.of());
    }
}
