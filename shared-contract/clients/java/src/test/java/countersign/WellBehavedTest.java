package countersign;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.nio.file.Path;
import java.sql.Connection;
import java.util.List;
import java.util.function.Consumer;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Named;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import org.springframework.dao.DataIntegrityViolationException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.SingleConnectionDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;

/** A correct handler leaves the same rows under {@code handle} as in the framework's own transaction, without Countersign. */
@Tag("extended")
class WellBehavedTest {
    private static final Inbox INBOX = new Inbox("billing");
    private static final Event EVENT = new Event("e-1", new byte[] {1});
    private static final String INSERT = "INSERT INTO orders VALUES ('a', 1)";

    private static Database database;
    private static Narayana narayana;

    @BeforeAll
    static void start(@TempDir Path directory) throws Exception {
        database = Database.withContract(directory);
        narayana = new Narayana(database);
    }

    @AfterAll
    static void stop() {
        narayana.close();
        database.close();
    }

    static Stream<Named<Consumer<JdbcTemplate>>> handlers() {
        return Stream.of(
                Named.of("sends a batch", jdbc -> jdbc.batchUpdate(INSERT, "UPDATE orders SET total = total + 1")),
                Named.of("recovers with a savepoint", jdbc -> {
                    jdbc.execute(INSERT + "; SAVEPOINT again");
                    assertThrows(DataIntegrityViolationException.class, () -> jdbc.execute(INSERT));
                    jdbc.execute("ROLLBACK TO again");
                }),
                Named.of("sets a tenant", jdbc -> {
                    jdbc.execute("SET LOCAL shop.tenant = acme");
                    jdbc.execute("INSERT INTO orders VALUES (current_setting('shop.tenant'), 1)");
                }),
                Named.of("writes while it reads a cursor", jdbc -> {
                    jdbc.setFetchSize(1);
                    jdbc.query("SELECT generate_series(1, 3)",
                            (row, index) -> jdbc.update("INSERT INTO orders VALUES (?, ?)", row.getString(1), index));
                }));
    }

    private static List<String> rowsAfter(Executable transaction) throws Throwable {
        database.empty();
        transaction.execute();
        return database.jdbc.queryForList("SELECT orders::text FROM orders ORDER BY id", String.class);
    }

    private static void assertSameRows(Executable oracle, Executable delivery) throws Throwable {
        List<String> expected = rowsAfter(oracle);
        assertFalse(expected.isEmpty(), "the handler has no effect");

        assertEquals(expected, rowsAfter(delivery));
    }

    @ParameterizedTest
    @MethodSource("handlers")
    void jdbc(Consumer<JdbcTemplate> handler) throws Throwable {
        try (Connection connection = database.pool.getConnection()) {
            var jdbc = new JdbcTemplate(new SingleConnectionDataSource(connection, true));
            Executable oracle = () -> {
                connection.setAutoCommit(false);
                handler.accept(jdbc);
                connection.commit();
            };

            assertSameRows(oracle, () -> INBOX.handle(connection, EVENT, open -> handler.accept(jdbc)));
        }
    }

    @ParameterizedTest
    @MethodSource("handlers")
    void spring(Consumer<JdbcTemplate> handler) throws Throwable {
        var jdbc = new JdbcTemplate(database.pool);
        var manager = new JdbcTransactionManager(database.pool);

        assertSameRows(
                () -> new TransactionTemplate(manager).executeWithoutResult(status -> handler.accept(jdbc)),
                () -> new SpringInbox(INBOX, manager).handle(EVENT, () -> handler.accept(jdbc)));
    }

    @ParameterizedTest
    @MethodSource("handlers")
    void jta(Consumer<JdbcTemplate> handler) throws Throwable {
        var jdbc = new JdbcTemplate(narayana.pool);

        assertSameRows(
                () -> narayana.transaction(() -> handler.accept(jdbc)),
                () -> narayana.inbox.handle(EVENT, () -> handler.accept(jdbc)));
    }
}
