package countersign;

import com.zaxxer.hikari.HikariDataSource;
import io.agroal.api.AgroalDataSource;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import javax.sql.DataSource;
import org.postgresql.core.BaseConnection;

/** Lets an idle worker wait for the notification of an offer, on the connection of its last claim. */
final class WorkerWaker {
    /** A notification is only a hint, so an idle worker also claims this often. */
    static final Duration LONGEST_WAIT = Duration.ofSeconds(1);

    private static final String LISTEN = "SELECT countersign.listen_for_requests(?, ?)";
    /** An interrupt does not end the driver's wait, so the wait is divided into steps. */
    private static final int STEP_MILLIS = 50;
    private static final boolean HIKARI = Transactions.isPresent("com.zaxxer.hikari.HikariDataSource");
    private static final boolean AGROAL = Transactions.isPresent("io.agroal.api.AgroalDataSource");

    private final String subscription;
    private final DataSource dataSource;
    private volatile boolean isBehindPooler;
    private volatile boolean isStopping;

    WorkerWaker(String subscription, DataSource dataSource) {
        this.subscription = subscription;
        this.dataSource = dataSource;
    }

    /** Ends the current wait, and prevents later ones. */
    void stop() {
        isStopping = true;
    }

    /**
     * Listens, claims once more because an offer may precede that, and waits if the claim found nothing. Afterwards the
     * connection no longer listens, or is closed. Returns null if the worker must poll instead.
     */
    List<WorkerRequest> claimOrWait(Connection connection, Transactions.Work<List<WorkerRequest>> claim) throws SQLException {
        if (isBehindPooler || !mayKeepConnection()) {
            return null;
        }

        BaseConnection driver = connection.unwrap(BaseConnection.class);
        String channel = WorkerDatabase.query(connection, LISTEN, row -> row.getString(1), subscription, driver.getBackendPID()).getFirst();
        if (channel == null) {
            isBehindPooler = true;
            return null;
        }

        try {
            List<WorkerRequest> requests = claim.run(connection);
            if (requests.isEmpty()) {
                awaitNotification(driver);
            }
            return requests;
        } finally {
            unlisten(connection, driver, channel);
        }
    }

    private void awaitNotification(BaseConnection driver) throws SQLException {
        long deadline = System.nanoTime() + LONGEST_WAIT.toNanos();
        boolean isNotified;
        do {
            isNotified = driver.getNotifications(STEP_MILLIS).length > 0;
        } while (!isNotified && System.nanoTime() - deadline < 0 && mayKeepConnection());
    }

    /** It does not throw, because any claimed requests must still run. */
    private static void unlisten(Connection connection, BaseConnection driver, String channel) {
        try (var statement = connection.createStatement()) {
            statement.execute("UNLISTEN " + channel);
            driver.getQueryExecutor().getNotifications(); // empties the driver's buffer
        } catch (SQLException | RuntimeException _) {
            WorkerDatabase.discard(connection);
        }
    }

    private boolean mayKeepConnection() {
        return !isStopping && !isPoolExhausted();
    }

    /** The pool's last connection is left to the application and to other workers. False for an unknown pool. */
    private boolean isPoolExhausted() {
        try {
            if (HIKARI && dataSource.isWrapperFor(HikariDataSource.class)) {
                var pool = dataSource.unwrap(HikariDataSource.class);
                return pool.getHikariPoolMXBean().getActiveConnections() >= pool.getMaximumPoolSize();
            }
            if (AGROAL && dataSource.isWrapperFor(AgroalDataSource.class)) {
                var pool = dataSource.unwrap(AgroalDataSource.class);
                long active = Math.max(pool.getMetrics().activeCount(), 1); // the count is 0 unless metrics are enabled
                return active >= pool.getConfiguration().connectionPoolConfiguration().maxSize();
            }
        } catch (SQLException | RuntimeException _) {
            // An application's own wrapper may not reveal its pool.
        }
        return false;
    }
}
