package countersign;

import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.time.ZoneOffset;
import javax.sql.DataSource;
import org.postgresql.util.PSQLException;

/** Deduplicates received events in the consumer's own transaction. It is immutable and thread-safe. */
public final class Inbox {
    private static final String RECEIVE =
            "SELECT countersign.receive(?, ?, ?, ?, ?::timestamptz, make_interval(secs => ?))::text";

    private final String consumer;
    private final Duration retention;

    /** The inbox of one consumer, which keeps receipts for 60 days. */
    public Inbox(String consumer) {
        this(consumer, Duration.ofDays(60));
    }

    /** The inbox of one consumer, which keeps receipts for {@code retention}: at least 31 days. */
    public Inbox(String consumer, Duration retention) {
        this.consumer = consumer;
        this.retention = retention;
    }

    /** {@link #receive(Connection, Event)} in the current Spring transaction, with Spring's unchecked exceptions. */
    public boolean receive(DataSource dataSource, Event event) {
        return Transactions.runInSpring(dataSource, connection -> receive(connection, event));
    }

    /**
     * Records the event in the transaction. After any exception, the transaction cannot commit.
     *
     * @return true if you must apply the event, and false for a duplicate
     * @throws InboxException if the event can never be applied
     */
    public boolean receive(Connection connection, Event event) throws SQLException {
        return Transactions.run(connection, "receive", open -> record(open, event));
    }

    private boolean record(Connection connection, Event event) throws SQLException {
        if ((event.id() + event.tenantId()).contains("\0")) {
            throw new InboxException.MalformedEvent("the event id or tenant id contains a NUL character");
        }
        var writtenAt = event.writtenAt() == null ? null : event.writtenAt().atOffset(ZoneOffset.UTC);
        try {
            return Boolean.parseBoolean(Transactions.query(connection, RECEIVE,
                    consumer, event.id(), event.content(), event.tenantId(), writtenAt, retention.toSeconds()));
        } catch (PSQLException error) {
            switch (String.valueOf(error.getSQLState())) {
                case "CS020" -> throw new InboxException.IdentityCollision(event.id());
                case "CS021" -> throw new InboxException.TooOld(event.id());
                case Outbox.REFUSED -> {
                    String problem = "cannot record the event: " + error.getServerErrorMessage().getDetail();
                    // A wrong consumer name or retention fails every event, so it must not look like a poison message.
                    throw problem.contains("consumer:") || problem.contains("retention:")
                            ? new IllegalArgumentException(problem) : new InboxException.MalformedEvent(problem);
                }
                default -> throw error;
            }
        }
    }
}
