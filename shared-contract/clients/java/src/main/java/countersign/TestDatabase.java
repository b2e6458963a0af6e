package countersign;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.HashMap;

/** Sets up an application's PostgreSQL test database without the {@code countersign} binary. */
public final class TestDatabase {
    private TestDatabase() {}

    /**
     * Deletes a migrated database's events and receipts, and publishes the contracts that it lacks. Call it as the
     * schema's owner. The first call marks an empty database for tests. Destinations get default settings, because the
     * profile is not read.
     *
     * @throws SQLException also for an unmarked database that has events or receipts, and for one on which a relay has run
     */
    public static void prepare(Connection connection, Path contracts) throws IOException, SQLException {
        var files = new HashMap<String, String>();
        try (var paths = Files.newDirectoryStream(ContractsDirectory.find(contracts), "*.{schema.json,toml}")) {
            for (Path path : paths) {
                files.put(path.getFileName().toString(), ContractsDirectory.text(path));
            }
        }
        Transactions.query(
                connection, "SELECT countersign.prepare_test_database(?::json)", Json.MAPPER.writeValueAsString(files));
    }

    /** {@link #prepare(Connection, Path)} for a receiver, which needs no contracts. */
    public static void prepare(Connection connection) throws SQLException {
        Transactions.query(connection, "SELECT countersign.prepare_test_database('{}')");
    }
}
