package countersign;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Path;
import java.sql.Timestamp;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.function.Supplier;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.dao.DataAccessException;
import org.springframework.dao.DataIntegrityViolationException;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;

class SchedulingTest {
    private static final Instant DUE = Instant.parse("2100-01-01T07:00:00Z");

    @Test
    void schedulesAndCancelsWithAndWithoutADatabase(@TempDir Path directory) throws Exception {
        try (var database = Database.withContract(directory)) {
            var transactions = new TransactionTemplate(new DataSourceTransactionManager(database.pool));
            var recording = new RecordingOutbox(database.contracts);
            Supplier<List<Instant>> recorded = () -> recording.events().stream().map(one -> one.deliverAt()).toList();
            Supplier<List<Instant>> stored = () -> database.jdbc
                    .queryForList("SELECT due_at FROM countersign.outbox_scheduled", Timestamp.class)
                    .stream().map(Timestamp::toInstant).toList();
            Map.of(new Outbox(database.contracts), stored, recording.outbox(), recorded).forEach((outbox, times) -> {
                Outbox acme = outbox.tenantId("acme");
                String id = transactions.execute(
                        status -> acme.schedule(database.pool, DUE, "shop.order.placed", "a", "{}"));
                assertEquals(List.of(DUE), times.get());
                transactions.executeWithoutResult(status -> {
                    assertFalse(outbox.tenantId("system").cancelScheduled(database.pool, id));
                    assertTrue(acme.cancelScheduled(database.pool, id));
                    assertFalse(acme.cancelScheduled(database.pool, id));
                });
                assertThrows(DataIntegrityViolationException.class, () -> transactions.execute(
                        status -> acme.schedule(database.pool, null, "shop.order.placed", "a", "{}")));
                assertEquals(List.of(), times.get());
            });
        }
    }

    @Test
    void replacesAndCancelsByKeyWithAndWithoutADatabase(@TempDir Path directory) throws Exception {
        try (var database = Database.withContract(directory)) {
            var transactions = new TransactionTemplate(new DataSourceTransactionManager(database.pool));
            var recording = new RecordingOutbox(database.contracts);
            Supplier<List<String>> recorded = () -> recording.events().stream().map(one -> one.id()).toList();
            Supplier<List<String>> stored = () -> database.jdbc
                    .queryForList("SELECT event_id FROM countersign.outbox_scheduled", String.class);
            Map.of(new Outbox(database.contracts), stored, recording.outbox(), recorded).forEach((outbox, ids) -> {
                Outbox acme = outbox.tenantId("acme");
                List<String> scheduled = Stream.of(acme, outbox, outbox).map(one -> transactions.execute(
                        status -> one.scheduleByKey(database.pool, "k", DUE, "shop.order.placed", "a", "{}"))).toList();
                transactions.executeWithoutResult(status -> {
                    assertTrue(acme.cancelByKey(database.pool, "k"));
                    assertFalse(acme.cancelByKey(database.pool, "k"));
                });
                assertThrows(DataIntegrityViolationException.class, () -> transactions.execute(status ->
                        outbox.eventId("e").scheduleByKey(database.pool, "k", DUE, "shop.order.placed", "a", "{}")));
                assertEquals(scheduled.subList(2, 3), ids.get());
            });
            var outbox = new Outbox(database.contracts);
            for (String key : new String[] {null, "k\0", "k\uD800"}) {
                assertThrows(DataIntegrityViolationException.class, () -> transactions.execute(
                        status -> outbox.scheduleByKey(database.pool, key, DUE, "shop.order.placed", "a", "{}")));
            }
        }
    }

    @Test
    void aCancelNeedsTheEventsTenantOrItsCause(@TempDir Path directory) throws Exception {
        try (var database = Database.withContract(directory)) {
            var transactions = new TransactionTemplate(new DataSourceTransactionManager(database.pool));
            var cause = ReceivedEvent.fromWebhook(new TestWebhook("shop.order.placed", "a", "{}").tenantId("acme").body());
            var stored = new Outbox(database.contracts);

            for (Outbox outbox : List.of(stored, new RecordingOutbox(database.contracts).outbox())) {
                Outbox caused = outbox.causedBy(cause);
                transactions.executeWithoutResult(_ -> {
                    String ofAcme = caused.scheduleByKey(database.pool, "k", DUE, "shop.order.placed", "a", "{}");
                    outbox.scheduleByKey(database.pool, "k", DUE, "shop.order.placed", "a", "{}");
                    assertTrue(caused.tenantId("system").cancelByKey(database.pool, "k"));
                    assertTrue(caused.cancelScheduled(database.pool, ofAcme));
                    caused.scheduleByKey(database.pool, "k", DUE, "shop.order.placed", "a", "{}");
                });
            }

            var error = assertThrows(DataAccessException.class, () -> transactions.execute(_ -> stored.cancelByKey(database.pool, "k")));
            assertEquals("CS001", Inbox.sqlState(error));
        }
    }
}
