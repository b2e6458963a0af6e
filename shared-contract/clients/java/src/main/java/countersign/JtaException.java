package countersign;

import java.sql.SQLException;

/**
 * A call of {@link JtaOutbox} or {@link JtaInbox} failed. Its cause, if it has one, is an {@link SQLException} such as
 * {@link Refused}, or the transaction manager's exception.
 */
public final class JtaException extends RuntimeException {
    private static final long serialVersionUID = 1;

    JtaException(String message) {
        super(message);
    }

    JtaException(Throwable cause) {
        super(describe(cause), cause);
    }

    /** The server's message can quote a row. */
    private static String describe(Throwable cause) {
        if (cause instanceof SQLException sql && !(sql instanceof Refused) && sql.getSQLState() != null) {
            return "the database call failed with SQLSTATE " + sql.getSQLState();
        }
        return cause.getMessage();
    }
}
