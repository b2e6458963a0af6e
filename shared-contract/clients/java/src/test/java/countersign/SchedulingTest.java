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
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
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
                    assertFalse(outbox.cancelScheduled(database.pool, id));
                    assertTrue(acme.cancelScheduled(database.pool, id));
                    assertFalse(acme.cancelScheduled(database.pool, id));
                });
                assertThrows(DataIntegrityViolationException.class, () -> transactions.execute(
                        status -> acme.schedule(database.pool, null, "shop.order.placed", "a", "{}")));
                assertEquals(List.of(), times.get());
            });
        }
    }
}
