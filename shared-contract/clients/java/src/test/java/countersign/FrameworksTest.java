package countersign;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import countersign.Shop.Order;
import countersign.Shop.Placed;
import jakarta.persistence.EntityManager;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.FutureTask;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.dao.DataIntegrityViolationException;
import org.springframework.dao.DuplicateKeyException;
import org.springframework.dao.InvalidDataAccessApiUsageException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.jdbc.datasource.TransactionAwareDataSourceProxy;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.transaction.IllegalTransactionStateException;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** One table of cases on plain JDBC, Spring JDBC and Spring JPA, with each handle that they can pass. */
class FrameworksTest {
    private static final String PLACED = "shop.order.placed";
    private static final String SAVE =
            "INSERT INTO orders VALUES (?, ?) ON CONFLICT (id) DO UPDATE SET total = excluded.total";
    private static final Inbox INBOX = new Inbox("billing");
    private static final Event EVENT = new Event("e-1", new byte[] {0, -1});

    private static Database database;
    private static HikariDataSource manualPool;
    private static Outbox outbox;
    private static EntityManager entityManager;
    private static Shop jdbcShop;
    private static Shop jpaShop;

    private interface Body {
        void run(Transaction transaction) throws Exception;
    }

    /** {@code shop} is null for plain JDBC. */
    private record Framework(String name, Shop shop, boolean passesDataSource) {
        void transaction(Body body) throws Exception {
            if (shop == null) {
                try (Connection connection = manualPool.getConnection()) {
                    body.run(new Transaction(this, connection));
                    connection.commit();
                }
                return;
            }
            shop.transactional(() -> {
                body.run(new Transaction(this, DataSourceUtils.getConnection(database.pool)));
                return null;
            });
        }

        /** Runs a transaction that must not commit or run its after-commit hooks, although the body completes. */
        void doomed(Body body) throws Exception {
            List<String> hooks = new ArrayList<>();
            if (shop == null) {
                transaction(body);
            } else {
                assertThrows(InvalidDataAccessApiUsageException.class, () -> transaction(transaction -> {
                    TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                        @Override
                        public void afterCommit() {
                            hooks.add("afterCommit");
                        }
                    });
                    body.run(transaction);
                }));
            }
            assertEquals(List.of(), hooks);
            assertEquals(0, database.pool.getHikariPoolMXBean().getActiveConnections());
            database.assertCommitted(List.of(), List.of());
        }

        @Override
        public String toString() {
            return name;
        }
    }

    private record Transaction(Framework framework, Connection connection) {
        void write(String id, int total) throws SQLException {
            if (framework.shop == jpaShop) {
                entityManager.merge(new Order(id, total));
            } else {
                Transactions.query(connection, SAVE + " RETURNING id", id, total);
            }
        }

        void place(String id, int total) throws SQLException {
            write(id, total);
            if (framework.passesDataSource) {
                outbox.append(database.pool, PLACED, id, new Placed(total));
            } else {
                outbox.append(connection, PLACED, id, new Placed(total));
            }
        }

        List<String> appendMany(NewEvent... events) throws SQLException {
            return framework.passesDataSource
                    ? outbox.appendMany(database.pool, List.of(events)) : outbox.appendMany(connection, List.of(events));
        }

        void placeInvalid(String id) {
            assertInstanceOf(Refused.class, framework.passesDataSource
                    ? assertThrows(DataIntegrityViolationException.class, () -> place(id, -1)).getCause()
                    : assertThrows(SQLException.class, () -> place(id, -1)));
        }

        boolean receive(Inbox inbox, Event event) throws SQLException {
            return framework.passesDataSource ? inbox.receive(database.pool, event) : inbox.receive(connection, event);
        }
    }

    static Stream<Framework> spring() {
        return Stream.of(
                new Framework("Spring JDBC, DataSource", jdbcShop, true),
                new Framework("Spring JDBC, Connection", jdbcShop, false),
                new Framework("Spring JPA, DataSource", jpaShop, true),
                new Framework("Spring JPA, Connection", jpaShop, false));
    }

    static Stream<Framework> all() {
        return Stream.concat(Stream.of(new Framework("JDBC", null, false)), spring());
    }

    @BeforeAll
    static void start(@TempDir Path directory) throws Exception {
        database = Database.withContract(directory);
        manualPool = database.pool(false);
        outbox = new Outbox(database.contracts);
        var factory = database.jpa(Map.of(), Order.class);
        entityManager = SharedEntityManagerCreator.createSharedEntityManager(factory);
        jdbcShop = shop(new DataSourceTransactionManager(database.pool));
        jpaShop = shop(new JpaTransactionManager(factory));
    }

    private static Shop shop(PlatformTransactionManager manager) {
        var context = new AnnotationConfigApplicationContext();
        context.registerBean(PlatformTransactionManager.class, () -> manager);
        context.registerBean(Shop.class, () -> new Shop(outbox));
        context.refresh();
        return context.getBean(Shop.class);
    }

    @AfterEach
    void empty() {
        database.empty();
    }

    @AfterAll
    static void stop() {
        manualPool.close();
        database.close();
    }

    @ParameterizedTest
    @MethodSource("all")
    void commit(Framework framework) throws Exception {
        framework.transaction(transaction -> transaction.place("a", 1));
        database.assertCommitted(List.of(1), List.of(1));
    }

    @ParameterizedTest
    @MethodSource("all")
    void rollback(Framework framework) {
        assertThrows(ArithmeticException.class, () -> framework.transaction(transaction -> {
            transaction.place("a", 1);
            throw new ArithmeticException();
        }));
        database.assertCommitted(List.of(), List.of());
    }

    @ParameterizedTest
    @MethodSource("all")
    void caughtRejection(Framework framework) throws Exception {
        framework.doomed(transaction -> transaction.placeInvalid("a"));
    }

    @ParameterizedTest
    @MethodSource("all")
    void batchIsStoredAsSingleAppendsAre(Framework framework) throws Exception {
        Outbox said = outbox.occurredAt(Instant.EPOCH).eventIndex(3).tenantId("acme").causationId("c");
        String payload = " {\"total\": 1.10}";
        String stored = "SELECT (to_jsonb(e) - 'position' - 'created_at')::text FROM countersign.outbox_event e"
                + " ORDER BY position";
        framework.transaction(transaction -> {
            said.eventId("e-2").append(transaction.connection, PLACED, "a\"é?", 1L << 52, payload);
            said.eventId("e-1").append(transaction.connection, PLACED, "a\"é?", 1, payload);
        });
        List<String> singles = database.jdbc.queryForList(stored, String.class);
        database.empty();
        framework.transaction(transaction -> {
            assertEquals(List.of(), transaction.appendMany());
            assertEquals(List.of("e-2", "e-1"), transaction.appendMany(
                    said.eventId("e-2").event(PLACED, "a\"é?", 1L << 52, payload),
                    said.eventId("e-1").event(PLACED, "a\"é?", 1, payload)));
        });
        assertEquals(singles, database.jdbc.queryForList(stored, String.class));
    }

    @ParameterizedTest
    @MethodSource("all")
    void caughtRejectionOfABatch(Framework framework) throws Exception {
        NewEvent valid = outbox.event(PLACED, "a", new Placed(1));
        for (NewEvent invalid : List.of(outbox.event(PLACED, "b", new Placed(-1)),
                outbox.event(PLACED, " b", new Placed(1)), outbox.event(PLACED, "b\0", new Placed(1)))) {
            framework.doomed(transaction -> {
                transaction.write("a", 1);
                Exception error = assertThrows(Exception.class, () -> transaction.appendMany(valid, invalid, valid));
                Throwable refused = framework.passesDataSource ? error.getCause() : error;
                assertEquals(1, assertInstanceOf(Refused.class, refused).index);
            });
        }
    }

    /** With Spring the row must not commit, whether the exception is caught or not, and in either pool mode. */
    @ParameterizedTest
    @MethodSource("all")
    void wrongHandle(Framework framework) throws Exception {
        for (DataSource pool : framework.shop == null ? List.of(database.pool) : List.of(database.pool, manualPool)) {
            Body append = transaction -> {
                transaction.write("a", 1);
                try (Connection other = pool.getConnection()) {
                    outbox.append(other, PLACED, "a", new Placed(1));
                }
            };
            Class<? extends Exception> expected =
                    framework.shop == null ? SQLException.class : InvalidDataAccessApiUsageException.class;
            assertThrows(expected, () -> framework.transaction(append));
            database.assertCommitted(List.of(), List.of());
            if (framework.shop != null) {
                framework.doomed(transaction -> assertThrows(SQLException.class, () -> append.run(transaction)));
            }
        }
    }

    @ParameterizedTest
    @MethodSource("all")
    void savepoint(Framework framework) throws Exception {
        framework.transaction(transaction -> {
            transaction.place("a", 1);
            var savepoint = transaction.connection.setSavepoint();
            transaction.place("b", 2);
            transaction.placeInvalid("c");
            transaction.connection.rollback(savepoint);
            transaction.place("d", 4);
        });
        database.assertCommitted(List.of(1, 4), List.of(1, 4));
    }

    /** The first writer appends and lingers. The last event must still agree with the row. */
    @ParameterizedTest
    @MethodSource("all")
    void concurrentUpdates(Framework framework) throws Exception {
        database.jdbc.update(SAVE, "a", 0);
        var second = new FutureTask<Void>(() -> {
            framework.transaction(transaction -> transaction.place("a", 2));
            return null;
        });
        framework.transaction(transaction -> {
            transaction.place("a", 1);
            new Thread(second).start();
            Database.awaitWaiter(transaction.connection, second);
        });
        second.get();
        database.assertCommitted(List.of(2), List.of(1, 2));
    }

    @ParameterizedTest
    @MethodSource("all")
    void inboxDeduplicates(Framework framework) throws Exception {
        assertThrows(ArithmeticException.class, () -> framework.transaction(transaction -> {
            assertTrue(transaction.receive(INBOX, EVENT));
            throw new ArithmeticException();
        }));
        framework.transaction(transaction -> assertTrue(transaction.receive(INBOX, EVENT)));
        framework.transaction(transaction -> {
            transaction.connection.createStatement().execute("SET LOCAL ROLE countersign_consumer");
            assertFalse(transaction.receive(INBOX, EVENT));
            assertTrue(transaction.receive(new Inbox("shipping"), EVENT));
            assertTrue(transaction.receive(
                    INBOX, new Event(EVENT.id(), EVENT.content(), "acme", null, null, null, null, null)));
        });
    }

    @ParameterizedTest
    @MethodSource("all")
    void inboxCaughtRejection(Framework framework) throws Exception {
        database.jdbc.execute("INSERT INTO countersign.inbox_receipt VALUES ('billing', '', 'old', '', '2020-01-01');"
                + " SELECT countersign.purge_receipts('billing');"
                + " SELECT countersign.receive_in_transaction('billing', 'e-1', 'x')");
        var old = new Event("old", new byte[0], null, Instant.parse("2020-01-01T00:00:00Z"), null, null, null, null);
        for (var one : Map.of(EVENT, InboxException.IdentityCollision.class, old, InboxException.TooOld.class,
                new Event("e".repeat(513), new byte[0]), InboxException.MalformedEvent.class,
                new Event("e\0", new byte[0]), InboxException.MalformedEvent.class).entrySet()) {
            framework.doomed(transaction -> {
                transaction.write("a", 1);
                assertThrows(one.getValue(), () -> transaction.receive(INBOX, one.getKey()));
            });
        }
        framework.doomed(transaction -> assertThrows(IllegalArgumentException.class,
                () -> transaction.receive(new Inbox("billing", Duration.ofDays(30)), EVENT)));
        framework.transaction(transaction -> assertTrue(transaction.receive(INBOX, old.withoutTimestamp())));
    }

    @Test
    void inboxClassifiesARejectionWhateverItsWording() throws Exception {
        var settings = assertThrows(IllegalArgumentException.class,
                () -> receiveWithRewordedFindings(new Inbox("billing", Duration.ofDays(30)), EVENT));
        var event = assertThrows(InboxException.MalformedEvent.class,
                () -> receiveWithRewordedFindings(INBOX, new Event("e".repeat(513), new byte[0])));

        assertTrue(settings.getMessage().contains("the period must"), settings.getMessage());
        assertTrue(event.getMessage().contains("consumer: its event id"), event.getMessage());
    }

    /** In this transaction, only the finding about an event mentions a setting. The pool rolls it back. */
    private static void receiveWithRewordedFindings(Inbox inbox, Event event) throws SQLException {
        try (Connection connection = manualPool.getConnection()) {
            connection.createStatement().execute("""
                    DO $do$ BEGIN EXECUTE replace(replace(pg_get_functiondef('countersign.receive_in_transaction'::regproc),
                        'retention: must', 'the period must'), 'event_id: must', 'consumer: its event id must'); END $do$""");
            inbox.receive(connection, event);
        }
    }

    @ParameterizedTest
    @MethodSource("spring")
    void rejectsAnotherDataSource(Framework framework) throws Exception {
        framework.doomed(transaction -> {
            transaction.write("a", 1);
            assertThrows(RuntimeException.class, () -> outbox.append(manualPool, PLACED, "a", new Placed(1)));
        });
    }

    @ParameterizedTest
    @MethodSource("spring")
    void rejectsAnotherDataSourceThatAQueryHasBound(Framework framework) throws Exception {
        for (String statement : List.of("SELECT 1", "INSERT INTO orders VALUES ('other', 1)")) {
            framework.doomed(transaction -> {
                transaction.write("a", 1);
                new JdbcTemplate(manualPool).execute(statement);
                assertThrows(RuntimeException.class, () -> outbox.append(manualPool, PLACED, "a", new Placed(1)));
            });
        }
        framework.doomed(transaction -> {
            transaction.write("a", 1);
            Connection bound = DataSourceUtils.getConnection(manualPool);
            assertThrows(SQLException.class, () -> outbox.append(bound, PLACED, "a", new Placed(1)));
        });
    }

    @ParameterizedTest
    @MethodSource("spring")
    void acceptsAProxyAndTheCallersOwnTransaction(Framework framework) throws Exception {
        framework.transaction(transaction -> {
            transaction.write("a", 1);
            outbox.append(new TransactionAwareDataSourceProxy(database.pool), PLACED, "a", new Placed(1));
            try (Connection own = manualPool.getConnection()) {
                framework.shop.placeWithJdbc(own, "b", 2);
            }
        });
        database.assertCommitted(List.of(1, 2), List.of(1, 2));
    }

    @Test
    void aDataSourceNeedsATransaction() {
        assertThrows(IllegalTransactionStateException.class,
                () -> outbox.append(manualPool, PLACED, "a", new Placed(1)));
        assertThrows(IllegalTransactionStateException.class, () -> INBOX.receive(manualPool, EVENT));
    }

    @Test
    void nestedPropagationRecovers() throws Exception {
        var nested = new TransactionTemplate(new DataSourceTransactionManager(database.pool));
        nested.setPropagationBehavior(TransactionDefinition.PROPAGATION_NESTED);
        jdbcShop.transactional(() -> {
            database.jdbc.update(SAVE, "a", 1);
            outbox.append(database.pool, PLACED, "a", 1, new Placed(1));
            return assertThrows(DuplicateKeyException.class, () -> nested.executeWithoutResult(status -> {
                database.jdbc.update(SAVE, "a", 2);
                outbox.append(database.pool, PLACED, "a", 1, new Placed(2));
            }));
        });
        database.assertCommitted(List.of(1), List.of(1));
    }

    @Test
    void appendsFromAnEntityCallback() throws Exception {
        database.jdbc.update(SAVE, "a", 0);
        jpaShop.transactional(() -> {
            Order order = entityManager.find(Order.class, "a");
            order.afterUpdate = () -> outbox.append(database.pool, PLACED, "a", new Placed(order.total));
            return order.total = 1;
        });
        database.assertCommitted(List.of(1), List.of(1));
    }

    /** The callback runs in the commit's own flush, after the before-commit hooks. */
    @Test
    void aRejectionInAnEntityCallbackRollsBack() {
        database.jdbc.update(SAVE, "a", 0);
        assertThrows(RuntimeException.class, () -> jpaShop.transactional(() -> {
            Order order = entityManager.find(Order.class, "a");
            order.afterUpdate = () -> outbox.append(database.pool, PLACED, "a", new Placed(order.total));
            return order.total = -1;
        }));
        database.assertCommitted(List.of(0), List.of());
    }
}
