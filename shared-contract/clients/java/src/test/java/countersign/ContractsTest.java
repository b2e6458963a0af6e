package countersign;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Finding the contracts, checking them at startup, and explaining an undeclared field. */
class ContractsTest {
    private static final String PLACED = "shop.order.placed";

    @Test
    void theHintNamesTheVersionForANewField(@TempDir Path directory) throws Exception {
        writeSchema(directory, 1);
        writeSchema(directory, 2);
        Files.writeString(directory.resolve(PLACED + ".v3.schema.json"), Database.SCHEMA.replace("total", "coupon"));

        Outbox outbox = new RecordingOutbox(directory).outbox();
        Connection none = null;
        assertTrue(assertThrows(Refused.class, () -> outbox.append(none, PLACED, "a", "{\"coupon\": 1}")).hint.contains("; version 3 accepts the payload"));
        assertTrue(assertThrows(Refused.class, () -> outbox.version(3).append(none, PLACED, "a", "{\"note\": 1}")).hint.contains("add version 4 with"));
    }

    private static void writeSchema(Path directory, int version) throws IOException {
        Files.writeString(Files.createDirectories(directory).resolve(PLACED + ".v" + version + ".schema.json"), Database.SCHEMA);
    }

    @Test
    void findsTheContractsInOneSubdirectory(@TempDir Path root) throws Exception {
        new Outbox(root);
        assertThrows(IOException.class, () -> new Outbox(root.resolve("missing")));
        for (String name : List.of("messaging/contracts", ".git/copy", "node_modules/copy")) {
            writeSchema(root.resolve(name), 1);
        }
        new RecordingOutbox(root).outbox().append((Connection) null, PLACED, "a", "{}");
        writeSchema(root.resolve("other"), 1);
        String message = assertThrows(IOException.class, () -> new Outbox(root)).getMessage();
        assertTrue(message.matches(".*messaging/contracts, .*other]"), message);
    }

    @Test
    void checksTheContractsAndExplainsAnUndeclaredField(@TempDir Path root) throws Exception {
        try (var database = Database.withContract(root); var connection = database.pool.getConnection()) {
            Transactions.query(connection, "SELECT set_config('role', 'countersign_business', false)");
            new Outbox(database.contracts).checkContracts(connection);
            var empty = new Outbox(Files.createDirectory(root.resolve("empty")));
            assertTrue(assertThrows(ContractMismatch.class, () -> empty.checkContracts(connection)).getMessage().contains("no contracts"));
            writeSchema(database.contracts, 2);
            Outbox outbox = new Outbox(database.contracts).newestVersion();
            assertEquals(List.of(PLACED + ".v2: not published in this database; run `countersign contracts publish`"),
                    assertThrows(ContractMismatch.class, () -> outbox.checkContracts(database.pool)).findings);
            Outbox recording = new RecordingOutbox(database.contracts).outbox().version(2);
            recording.checkContracts(database.pool);

            connection.setAutoCommit(false);
            String payload = "{\"coupon\": 1}";
            for (Outbox one : List.of(outbox, recording)) {
                for (Refused refused : List.of(
                        assertThrows(Refused.class, () -> one.append(connection, PLACED, "a", payload)),
                        assertThrows(Refused.class, () -> one.appendMany(connection, List.of(one.event(PLACED, "a", payload)))))) {
                    assertEquals(List.of("payload/coupon: additionalProperties"), refused.findings);
                    assertEquals("version 2 of shop.order.placed does not declare payload/coupon", refused.hint.split(";")[0]);
                }
            }
            assertNull(assertThrows(Refused.class, () -> recording.append(connection, PLACED, "a", "{\"total\": -1}")).hint);
        }
    }
}
