package countersign;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.io.PrintWriter;
import java.io.StringWriter;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.ThrowingConsumer;
import org.junit.jupiter.api.io.TempDir;
import org.postgresql.util.PSQLException;
import tools.jackson.databind.JsonNode;

/** The hints that all the libraries share, as a stack trace shows them. */
class HintsTest {
    private final JsonNode golden;

    HintsTest() throws IOException {
        golden = Json.parse(Files.readString(Path.of("golden/hints.json")));
    }

    @Test
    void explainsARejectedEventAndADatabaseThatIsNotSetUp(@TempDir Path root) throws Exception {
        Path contracts = Files.createDirectory(root.resolve("shipping"));
        for (JsonNode stem : golden.get("files")) {
            Files.writeString(contracts.resolve(stem.asString() + ".schema.json"), golden.get("schema").toString());
        }

        try (var database = Database.withContract(root); var connection = database.pool.getConnection()) {
            connection.setAutoCommit(false);
            for (JsonNode vector : golden.get("events")) {
                checkEvent(connection, new Outbox(contracts).version(vector.get("version").asInt()), vector);
            }
            for (JsonNode vector : golden.get("setup")) {
                checkSetup(connection, new Outbox(contracts), vector);
            }
        }
    }

    @Test
    void explainsABodyThatIsNotAnEnvelopeAndAMissingDirectory(@TempDir Path root) {
        for (JsonNode vector : golden.get("bodies")) {
            byte[] body = vector.get("body").asString().getBytes(UTF_8);
            assertShows(assertThrows(InboxException.MalformedEvent.class, () -> Event.fromWebhook(body)), vector.get("hint"));
        }

        var missing = assertThrows(NoSuchFileException.class, () -> new Outbox(root.resolve("missing")));
        assertShows(missing, golden.get("missing_directory"));
    }

    private static void checkEvent(Connection connection, Outbox outbox, JsonNode vector) throws SQLException {
        String contract = vector.get("contract").asString();
        String payload = vector.get("payload").asString();
        JsonNode hint = vector.get("hint");

        for (SQLException error : List.of(
                failure(connection, vector, open -> outbox.append(open, contract, "a", payload)),
                failure(connection, vector, open -> outbox.appendMany(open, List.of(outbox.event(contract, "a", payload)))))) {
            assertEquals(hint.isNull() ? null : hint.asString(), assertInstanceOf(Refused.class, error).hint);
            assertShows(error, hint.isNull() ? vector.get("only_printed") : hint);
        }
    }

    private static void checkSetup(Connection connection, Outbox outbox, JsonNode vector) throws SQLException {
        SQLException appended = failure(connection, vector, open -> outbox.append(open, "shop.order.shipped", "a", "{}"));
        assertEquals(vector.get("sqlstate").asString(), assertInstanceOf(PSQLException.class, appended).getSQLState());
        assertShows(appended, vector.get("append"));
        assertShows(failure(connection, vector, outbox::checkContracts), vector.get("append"));

        Event event = new Event("a", "{}".getBytes(UTF_8));
        assertShows(failure(connection, vector, open -> new Inbox("billing").receive(open, event)), vector.get("receive"));
    }

    /** The error of a call in a transaction that is rolled back. */
    private static SQLException failure(Connection connection, JsonNode vector, ThrowingConsumer<Connection> call)
            throws SQLException {
        try (var statement = connection.createStatement()) {
            for (JsonNode sql : vector.get("prepare")) {
                statement.execute(sql.asString());
            }
            return assertThrows(SQLException.class, () -> call.accept(connection));
        } finally {
            connection.rollback();
        }
    }

    private static void assertShows(Throwable error, JsonNode hint) {
        var trace = new StringWriter();
        error.printStackTrace(new PrintWriter(trace));
        assertTrue(trace.toString().contains("Hint: " + hint.asString()), trace.toString());
    }
}
