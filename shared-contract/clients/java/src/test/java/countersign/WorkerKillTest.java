package countersign;

import static countersign.GuideTest.ORDER_PLACED;
import static java.util.concurrent.TimeUnit.SECONDS;
import static java.util.stream.Collectors.joining;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import countersign.GuideTest.Placed;
import java.io.IOException;
import java.math.BigDecimal;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.stream.IntStream;
import javax.sql.DataSource;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** The guide's worker in a process of its own, with {@code serve} on the PostgreSQL log. */
@Tag("extended")
class WorkerKillTest {
    private static final String PROFILE = """
            environment = "development"
            database = "secret://env/DATABASE_URL"
            contracts = "contracts"
            destinations.shop.broker = "postgresql"
            [subscriptions.billing]
            destination = "shop"
            contracts = ["shop.order.placed"]
            delivery = "worker"
            timeout = "3s"
            retry-schedule = ["100ms", "100ms", "1s", "1s"]
            """;

    private final List<Process> processes = new ArrayList<>();

    static final class Main {
        public static void main(String[] arguments) throws SQLException {
            var pool = new HikariDataSource();
            pool.setJdbcUrl(System.getenv("URL"));
            run(pool, new Handlers().on(ORDER_PLACED, (connection, event) -> Transactions.query(connection,
                    "INSERT INTO bills VALUES (?, ?) RETURNING id", event.aggregateId(), event.payload().total())));
        }

        private static void run(DataSource dataSource, Handlers handlers) throws SQLException {
            Thread worker = Thread.currentThread();
            var stopped = new CompletableFuture<Void>();
            Runtime.getRuntime().addShutdownHook(new Thread(() -> { worker.interrupt(); stopped.join(); }));
            try {
                new Inbox("billing").run(dataSource, handlers, 8);
            } finally {
                stopped.complete(null);
            }
        }
    }

    @Test
    void appliesEveryEventOnceThroughAKill(@TempDir Path directory) throws Exception {
        try (var database = new Database(directory, PROFILE); Connection lock = database.pool.getConnection()) {
            appendEvents(database);

            // While the test holds the lock, handlers wait between their write of a total of 10 and their commit.
            database.jdbc.execute("""
                    CREATE TABLE bills (id text, total numeric, position serial);
                    CREATE FUNCTION pause() RETURNS trigger LANGUAGE plpgsql
                        AS 'BEGIN PERFORM pg_advisory_xact_lock_shared(10); RETURN NEW; END';
                    CREATE TRIGGER pause AFTER INSERT ON bills FOR EACH ROW WHEN (NEW.total = 10) EXECUTE FUNCTION pause()""");
            Transactions.query(lock, "SELECT pg_advisory_lock(10)");

            Process killed = startWorker(database);
            start(database.command("serve"), database);
            Database.awaitWaiter(lock, killed.onExit());
            killed.destroyForcibly().waitFor();
            Transactions.query(lock, "SELECT pg_advisory_unlock(10)");

            Process worker = startWorker(database);
            Database.waitUntil(() -> database.jdbc.queryForObject("SELECT count(*) FROM countersign.inbox_consumption", int.class) == 400);
            worker.destroy();
            assertTrue(worker.waitFor(30, SECONDS), "the worker ignored SIGTERM");

            String inOrder = IntStream.rangeClosed(1, 20).mapToObj(String::valueOf).collect(joining(" "));
            assertEquals(Collections.nCopies(20, inOrder), database.jdbc.queryForList(
                    "SELECT string_agg(total::text, ' ' ORDER BY position) FROM bills GROUP BY id", String.class));
        } finally {
            processes.forEach(Process::destroyForcibly);
        }
    }

    private static void appendEvents(Database database) throws Exception {
        Files.writeString(database.contracts.resolve("shop.order.placed.v1.toml"), "aggregate = 'order'\ndestination = 'shop'");
        Files.writeString(database.contracts.resolve("shop.order.placed.v1.schema.json"), """
                {"$schema": "https://json-schema.org/draft/2020-12/schema", "type": "object", "additionalProperties": false,
                 "properties": {"customer": {"type": "string"}, "total": {"type": "string"}, "lines": {"type": "null"}}}""");
        Database.succeed(database.command("contracts publish"));

        var outbox = new Outbox(database.contracts);
        try (Connection connection = database.pool.getConnection()) {
            connection.setAutoCommit(false);
            for (int index = 0; index < 400; index++) {
                outbox.append(connection, ORDER_PLACED, "order-" + index % 20, new Placed("Ada", new BigDecimal(index / 20 + 1), null));
            }
            connection.commit();
        }
    }

    private Process startWorker(Database database) throws IOException {
        var java = new ProcessBuilder(System.getProperty("java.home") + "/bin/java", "-XX:TieredStopAtLevel=1",
                "-cp", System.getProperty("java.class.path"), Main.class.getName());
        java.environment().put("URL", database.url());
        return start(java, database);
    }

    private Process start(ProcessBuilder command, Database database) throws IOException {
        var log = ProcessBuilder.Redirect.appendTo(database.directory.resolve("processes.log").toFile());
        Process process = command.redirectErrorStream(true).redirectOutput(log).start();
        processes.add(process);
        return process;
    }
}
