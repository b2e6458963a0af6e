package countersign;

import countersign.HandlerTransactionException.Reason;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Objects;
import java.util.stream.Stream;

/**
 * Keeps a handler from committing its transaction, and detects that it has ended or aborted it. The guard is a holdable
 * cursor whose query fails. A COMMIT runs that query unless the cursor was closed, and a rollback drops the cursor.
 */
final class HandlerGuard {
    private static final String MISSING_SETTING = "countersign: a handler must not commit its transaction";
    private static final String UNDEFINED_OBJECT = "42704";
    private static final String INVALID_CURSOR_NAME = "34000";
    private static final String IN_FAILED_TRANSACTION = "25P02";

    private HandlerGuard() {}

    static void open(Connection connection) throws SQLException {
        open(connection, "");
    }

    /** {@code first} is empty or a statement with its semicolon, which is sent in the same round trip. */
    static void open(Connection connection, String first) throws SQLException {
        try (var statement = connection.createStatement()) {
            statement.execute(first + "DECLARE countersign_guard NO SCROLL CURSOR WITH HOLD FOR"
                    + " SELECT pg_catalog.current_setting('" + MISSING_SETTING + "')");
        }
    }

    /** Allows the commit if the guarded transaction is still intact, and returns its id. */
    static long close(Connection connection) throws SQLException {
        return close(connection, "");
    }

    /** {@code last} is empty or a statement, which is sent in the same round trip. */
    static long close(Connection connection, String last) throws SQLException {
        if (Thread.currentThread().isInterrupted()) {
            throw new HandlerTransactionException(Reason.INTERRUPTED);
        }

        try (var statement = connection.createStatement()) {
            statement.execute("CLOSE countersign_guard; SELECT pg_catalog.pg_current_xact_id();" + last);
            statement.getMoreResults();
            var rows = statement.getResultSet();
            rows.next();
            return Long.parseLong(rows.getString(1));
        } catch (SQLException error) {
            // These get no cause, because the driver attaches the caught error, which may quote the event's data.
            if (IN_FAILED_TRANSACTION.equals(error.getSQLState())) {
                throw new HandlerTransactionException(Reason.ABORTED);
            }
            if (INVALID_CURSOR_NAME.equals(error.getSQLState())) {
                throw ended(connection);
            }
            throw error;
        }
    }

    /** Spring would not roll back a transaction that the handler began behind its back. */
    private static HandlerTransactionException ended(Connection connection) {
        var ended = new HandlerTransactionException(Reason.ENDED);
        try {
            rollBack(connection);
        } catch (SQLException error) {
            ended.addSuppressed(error); // under JTA, only the transaction manager may roll back
        }
        return ended;
    }

    /** Also works if the handler has turned auto-commit on. */
    static void rollBack(Connection connection) throws SQLException {
        connection.setAutoCommit(false);
        connection.rollback();
    }

    /** Replaces a handler's error that only follows from an early commit or from an SQL error that it caught. */
    static void throwIfMisuse(Exception error) {
        causes(error).filter(SQLException.class::isInstance).map(SQLException.class::cast).findFirst().ifPresent(sql -> {
            if (UNDEFINED_OBJECT.equals(sql.getSQLState()) && String.valueOf(sql.getMessage()).contains(MISSING_SETTING)) {
                throw new HandlerTransactionException(Reason.COMMITTED, error);
            }
            if (IN_FAILED_TRANSACTION.equals(sql.getSQLState())) {
                throw new HandlerTransactionException(Reason.ABORTED, error);
            }
        });
    }

    /** The error and its causes, outermost first. The limit ends a cycle. */
    static Stream<Throwable> causes(Throwable error) {
        return Stream.iterate(error, Objects::nonNull, outer -> Failure.orElse(outer::getCause, null)).limit(64);
    }
}
