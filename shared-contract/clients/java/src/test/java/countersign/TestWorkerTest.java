package countersign;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Runs a workflow on each kind of inbox, with and without a transaction of the test's own. */
class TestWorkerTest {
    private static final String PLACED = "shop.order.placed";
    private static final Inbox INBOX = new Inbox("billing");

    private static Database database;
    private static Outbox outbox;

    private interface Run {
        List<ReceivedEvent> of(TestWorker worker) throws SQLException;

        default List<String> aggregates(TestWorker worker) throws SQLException {
            return of(worker).stream().map(event -> event.event().aggregateId()).toList();
        }
    }

    @BeforeAll
    static void createDatabase(@TempDir Path directory) throws Exception {
        database = Database.withContract(directory);
        outbox = new Outbox(database.contracts);
    }

    @BeforeEach
    void appendEvents() throws Exception {
        try (Connection connection = database.pool.getConnection()) {
            connection.setAutoCommit(false);
            TestDatabase.prepare(connection);
            outbox.schedule(connection, Instant.now().plus(Duration.ofDays(1)), PLACED, "tomorrow", "{}");
            outbox.append(connection, PLACED, "a", "{}");
            outbox.append(connection, PLACED, "b", "{}");
            connection.commit();
        }
    }

    @AfterAll
    static void dropDatabase() {
        database.close();
    }

    private static void assertFollowsTheWorkflow(Run run) throws SQLException {
        Handlers rejecting = new Handlers().on(PLACED, (connection, _) -> {
            outbox.append(connection, PLACED, "rolled-back", "{}");
            throw new Reject("bounced");
        });
        Handlers workflow = new Handlers().on(PLACED, (connection, event) -> {
            if (event.aggregateId().equals("a")) {
                outbox.append(connection, PLACED, "c", "{}");
            }
        });
        Handlers outside = new Handlers().on(PLACED, Handlers.outsideTransaction(_ -> { }));

        assertEquals(List.of(), run.aggregates(new TestWorker(new Handlers().on("shop.order.paid", (_, _) -> { }))));
        assertThrows(Reject.class, () -> run.of(new TestWorker(rejecting)));
        assertEquals(List.of("a", "b", "c"), run.aggregates(new TestWorker(workflow).limit(3)));
        assertEquals(List.of("tomorrow"), run.aggregates(new TestWorker(outside).scheduled()));
    }

    private static void assertReceipts(int count) {
        assertEquals(count, database.jdbc.queryForObject("SELECT count(*) FROM countersign.inbox_receipt", Integer.class));
    }

    @Test
    void onAConnection() throws Exception {
        try (Connection connection = database.pool.getConnection()) {
            connection.setAutoCommit(false);
            Transactions.execute(connection, "SELECT");
            assertFollowsTheWorkflow(worker -> worker.runHandlers(INBOX, connection));
            connection.rollback();
            assertReceipts(0);

            assertFollowsTheWorkflow(worker -> worker.runHandlers(INBOX, connection));
            assertReceipts(4);
        }
    }

    @Test
    void inSpring() throws Exception {
        var manager = new JdbcTransactionManager(database.pool);
        Run run = worker -> worker.runHandlers(new SpringInbox(INBOX, manager));
        new TransactionTemplate(manager).executeWithoutResult(status -> Spring.unchecked(null, _ -> {
            assertFollowsTheWorkflow(run);
            status.setRollbackOnly();
            return null;
        }));
        assertReceipts(0);

        assertFollowsTheWorkflow(run);
        assertReceipts(4);
    }

    @Test
    void inJta() throws Exception {
        try (var narayana = new Narayana(database)) {
            Run run = worker -> worker.runHandlers(narayana.inbox);
            narayana.manager.begin();
            try {
                assertFollowsTheWorkflow(run);
            } finally {
                narayana.manager.rollback();
            }
            assertReceipts(0);

            assertFollowsTheWorkflow(run);
            assertReceipts(4);
        }
    }

    @Test
    void namesItsLimit() throws Exception {
        var endless = new TestWorker(new Handlers().on(PLACED, (connection, _) -> outbox.append(connection, PLACED, "a", "{}"))).limit(5);
        try (Connection connection = database.pool.getConnection()) {
            assertTrue(assertThrows(TestWorker.TooManyEvents.class, () -> endless.runHandlers(INBOX, connection)).getMessage().contains("limit of 5"));
        }
        assertReceipts(5);
    }
}
