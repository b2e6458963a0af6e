import com.zaxxer.hikari.HikariDataSource;
import countersign.Inbox;
import java.net.URI;
import java.sql.SQLException;
import java.util.concurrent.CompletableFuture;

/** The worker of the last release's Java guide. */
final class GuideWorker {
    void main() throws SQLException {
        Thread worker = Thread.currentThread();
        var stopped = new CompletableFuture<Void>();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> { worker.interrupt(); stopped.join(); }));
        try {
            new Inbox("billing").run(pool(), (connection, event) -> {
                try (var insert = connection.prepareStatement("INSERT INTO effect (aggregate, sequence, worker) VALUES (?, ?, ?)")) {
                    insert.setString(1, event.aggregateId());
                    insert.setLong(2, event.received().sequence());
                    insert.setString(3, System.getenv("WORKER"));
                    insert.execute();
                }
            }, 2);
        } finally {
            stopped.complete(null);
        }
    }

    private static HikariDataSource pool() {
        var url = URI.create(System.getenv("DATABASE_URL"));
        String[] login = url.getUserInfo().split(":");

        var pool = new HikariDataSource();
        pool.setJdbcUrl("jdbc:postgresql://" + url.getHost() + ":" + url.getPort() + url.getPath());
        pool.setUsername(login[0]);
        pool.setPassword(login[1]);
        pool.setMaximumPoolSize(3);
        return pool;
    }
}
