package countersign;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import countersign.HandlerTransactionException.Reason;
import countersign.Shop.Order;
import countersign.Shop.Placed;
import io.agroal.api.AgroalDataSource;
import io.agroal.api.configuration.supplier.AgroalDataSourceConfigurationSupplier;
import jakarta.transaction.RollbackException;
import jakarta.transaction.Synchronization;
import jakarta.transaction.Status;
import java.nio.file.Path;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.FutureTask;
import javax.sql.DataSource;
import org.hibernate.Session;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.jdbc.datasource.DelegatingDataSource;

/** The JTA outbox and inbox on Narayana and Agroal. {@link HandleTest} has the misbehaving handlers. */
class JtaTest {
    private static final String PLACED = "shop.order.placed";
    private static final Event EVENT = new Event("e-1", new byte[] {1});

    private static Database database;
    private static Narayana narayana;
    private static JtaOutbox outbox;

    @BeforeAll
    static void start(@TempDir Path directory) throws Exception {
        database = Database.withContract(directory);
        database.jdbc.execute("ALTER TABLE orders ADD CHECK (total >= 0), ADD UNIQUE (total) INITIALLY DEFERRED");
        narayana = new Narayana(database);
        outbox = narayana.outbox;
    }

    @AfterEach
    void empty() throws Exception {
        narayana.assertIdle();
        database.empty();
    }

    @AfterAll
    static void stop() {
        narayana.close();
        database.close();
    }

    private static void place(int total) {
        narayana.persist(total);
        outbox.append(PLACED, "a", new Placed(total));
    }

    private static void assertNothingCommitted() {
        database.assertCommitted(List.of(), List.of());
        assertEquals(List.of(), database.jdbc.queryForList("TABLE countersign.inbox_receipt"));
    }

    @Test
    void hasEveryOperationOfTheOutbox() throws Exception {
        Instant later = Instant.now().plusSeconds(3600);

        narayana.transaction(() -> {
            place(1);
            assertEquals("e-2", outbox.with(options -> options.eventId("e-2")).append(PLACED, "b", 5, new Placed(3)));
            outbox.appendMany(List.of(outbox.event(PLACED, "b", 4, new Placed(2)), outbox.event(PLACED, "c", new Placed(4))));

            assertTrue(outbox.cancelScheduled(outbox.schedule(later, PLACED, "a", new Placed(9))));
            outbox.scheduleByKey("reminder", later, PLACED, "a", new Placed(9));
            assertTrue(outbox.cancelByKey("reminder"));
        });

        database.assertCommitted(List.of(1), List.of(1, 2, 3, 4));
    }

    @Test
    void aRejectionThatACallbackSwallowsFailsTheCommit() {
        Runnable observer = () -> assertThrows(JtaException.class, () -> outbox.append(PLACED, "a", new Placed(-1)));

        assertThrows(RollbackException.class, () -> narayana.transaction(() -> {
            place(1);
            narayana.registry.registerInterposedSynchronization(Narayana.beforeCompletion(observer));
        }));

        assertNothingCommitted();
    }

    @Test
    void anAppendAfterCompletionIsStoredOnlyAfterACommit() throws Exception {
        List<String> outcomes = new ArrayList<>();
        var observer = new Synchronization() {
            @Override
            public void beforeCompletion() {}

            @Override
            public void afterCompletion(int status) {
                for (int total : List.of(-1, 7)) {
                    try {
                        outbox.append(PLACED, "a", new Placed(total));
                        outcomes.add("stored");
                    } catch (JtaException error) {
                        outcomes.add("thrown");
                    }
                }
            }
        };
        JtaInbox.Handler<Exception> work = () -> {
            narayana.registry.registerInterposedSynchronization(observer);
            narayana.persist(1);
        };

        narayana.transaction(work);
        assertThrows(RollbackException.class, () -> narayana.transaction(work)); // the total is unique

        assertEquals(List.of("thrown", "stored", "thrown", "thrown"), outcomes);
        database.assertCommitted(List.of(1), List.of(7));
    }

    @ParameterizedTest(name = "from an entity callback: {0}")
    @ValueSource(booleans = {false, true})
    void twoWritersEventsAreInCommitOrder(boolean fromCallback) throws Exception {
        database.jdbc.update("INSERT INTO orders VALUES ('a', 0)");
        var second = new FutureTask<Void>(() -> {
            update(2, fromCallback, () -> {});
            return null;
        });

        update(1, fromCallback, () -> {
            new Thread(second).start();
            narayana.withConnection(connection -> Database.awaitWaiter(connection, second));
        });
        second.get();

        database.assertCommitted(List.of(2), List.of(1, 2));
    }

    private static void update(int total, boolean fromCallback, Runnable afterAppend) throws Exception {
        Runnable append = () -> {
            outbox.append(PLACED, "a", new Placed(total));
            afterAppend.run();
        };

        narayana.transaction(() -> {
            narayana.entityManager.unwrap(Session.class).setJdbcBatchSize(10);
            Order order = narayana.entityManager.find(Order.class, "a");
            order.total = total;
            if (fromCallback) {
                order.afterUpdate = append;
            } else {
                append.run();
            }
        });
    }

    @Test
    void needsATransactionAndAnEnlistedConnection() throws Exception {
        var error = assertThrows(JtaException.class, () -> outbox.append(PLACED, "a", new Placed(1)));
        assertTrue(error.getMessage().contains("@Transactional"));

        for (boolean autoCommit : List.of(true, false)) {
            try (var separate = database.pool(autoCommit)) {
                var wrongOutbox = new JtaOutbox(new Outbox(database.contracts), narayana.manager, separate);
                var wrongInbox = new JtaInbox(new Inbox("billing"), narayana.manager, separate);

                assertThrows(JtaException.class, () -> narayana.transaction(() -> wrongOutbox.append(PLACED, "a", new Placed(1))));
                assertThrows(JtaException.class, () -> wrongInbox.handle(EVENT, () -> place(1)));
            }
        }
        assertNothingCommitted();
    }

    @Test
    void refusesAnAgroalPoolWithoutAnIntegration() throws Exception {
        var configuration = new AgroalDataSourceConfigurationSupplier().connectionPoolConfiguration(settings -> settings.maxSize(1)
                .connectionFactoryConfiguration(factory -> factory.jdbcUrl(database.url()).autoCommit(false)));

        try (var separate = AgroalDataSource.from(configuration)) {
            for (DataSource source : List.of(separate, new DelegatingDataSource(separate))) {
                var wrongOutbox = new JtaOutbox(new Outbox(database.contracts), narayana.manager, source);
                var wrongInbox = new JtaInbox(new Inbox("billing"), narayana.manager, source);
                Executable append = () -> narayana.transaction(() -> wrongOutbox.append(PLACED, "a", new Placed(1)));
                Executable delivery = () -> wrongInbox.handle(EVENT, () -> place(1));

                // A redelivery would find the first delivery's uncommitted receipt on the pool's connection.
                for (Executable call : List.of(append, delivery, delivery)) {
                    assertTrue(assertThrows(JtaException.class, call).getMessage().contains("not part of the JTA transaction"));
                }
            }
        }
        assertNothingCommitted();
    }

    @Test
    void acceptsAnEnlistingDataSourceThatCannotBeUnwrapped() throws Exception {
        var opaque = new DelegatingDataSource(narayana.pool) {
            @Override
            public boolean isWrapperFor(Class<?> type) {
                throw new UnsupportedOperationException();
            }
        };

        assertTrue(new JtaInbox(new Inbox("billing"), narayana.manager, opaque).handle(EVENT, () -> place(1)));

        database.assertCommitted(List.of(1), List.of(1));
    }

    @Test
    void recordsWithoutATransactionManager() throws Exception {
        var recording = new RecordingOutbox(database.contracts);
        var recorder = new JtaOutbox(recording.outbox(), null, null);

        recorder.append(PLACED, "a", new Placed(1));
        var error = assertThrows(JtaException.class, () -> recorder.append(PLACED, "a", new Placed(-1)));

        assertInstanceOf(Refused.class, error.getCause());
        assertEquals(1, recording.events().size());
    }

    @Test
    void bothInboxesRefuseTheCallersTransactionAndLeaveItIntact() throws Exception {
        List<Executable> deliveries = List.of(
                () -> narayana.withConnection(connection -> new Inbox("billing").handle(connection, EVENT, open -> place(9))),
                () -> narayana.inbox.handle(EVENT, () -> place(9)));

        narayana.transaction(() -> {
            for (Executable delivery : deliveries) {
                assertEquals(Reason.ALREADY_IN_TRANSACTION, assertThrows(HandlerTransactionException.class, delivery).reason());
            }
            place(1);
        });

        database.assertCommitted(List.of(1), List.of(1));
    }

    @Test
    void thePlainInboxTakesAConnectionThatOnlyHasAutoCommitOff() {
        narayana.withConnection(connection -> {
            connection.setAutoCommit(false);
            assertTrue(new Inbox("billing").handle(connection, EVENT, open -> {}));
        });
    }

    @Test
    void dataThatTheFlushOrTheCommitRejectsIsAPermanentFailure() {
        var withoutFlush = new JtaInbox(new Inbox("billing"), narayana.manager, narayana.pool);

        for (JtaInbox inbox : List.of(narayana.inbox, withoutFlush)) {
            for (List<Integer> totals : List.of(List.of(-1), List.of(1, 1))) {
                var error = assertThrows(RuntimeException.class, () -> inbox.handle(EVENT, () -> totals.forEach(narayana::persist)));
                assertTrue(Inbox.isPermanentFailure(error), error.toString());
            }
        }
        assertNothingCommitted();
    }

    @Test
    void aHandlerThatOutlastsTheTimeoutIsRetried() throws Exception {
        narayana.manager.setTransactionTimeout(1);
        try {
            assertFalse(Inbox.isPermanentFailure(assertThrows(RuntimeException.class, () -> narayana.inbox.handle(EVENT, () -> {
                place(1);
                Database.waitUntil(() -> narayana.manager.getStatus() == Status.STATUS_ROLLEDBACK);
            }))));
        } finally {
            narayana.manager.setTransactionTimeout(0);
        }

        assertTrue(narayana.inbox.handle(EVENT, () -> place(2)));
        database.assertCommitted(List.of(2), List.of(2));
    }
}
