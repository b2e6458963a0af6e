package countersign;

/**
 * {@code handle} could not commit the receipt, because the handler or its caller interfered with the transaction. The
 * event is not at fault: do not acknowledge it, and do not dead-letter it.
 */
public final class HandlerTransactionException extends RuntimeException {
    private static final long serialVersionUID = 1;
    private static final String MAY_REPEAT = " Its later writes may have committed by themselves, and repeat on a retry.";

    /** The misuse that prevented the commit. */
    public enum Reason {
        /** The caller was already in a transaction. The handler did not run. */
        ALREADY_IN_TRANSACTION("handle begins and commits its own transaction, but one is already in progress."
                + " End it first, and remove @Transactional from the caller."),
        /** The handler tried to commit, which rolled the transaction back. */
        COMMITTED("the handler tried to commit its transaction, which was rolled back instead."
                + " Remove the commit; handle commits when the handler returns." + MAY_REPEAT),
        /** The handler rolled back, or caught the error of its own commit. */
        ENDED("the handler ended its transaction with a rollback or a rejected commit."
                + " Throw an exception to roll back, or use a savepoint." + MAY_REPEAT),
        /** The handler caught an SQL error without rolling back to a savepoint. */
        ABORTED("the handler caught an SQL error, which had aborted its transaction. Let the error propagate, avoid it"
                + " with ON CONFLICT, or roll back to a savepoint. PostgreSQL's log has the failed statement."),
        /** The Spring or JTA transaction was marked rollback-only. */
        ROLLBACK_ONLY("the handler returned, but its transaction is marked rollback-only. If it caught an exception"
                + " from JPA or from a @Transactional method, let that exception propagate."),
        /** The handler of a plain {@link Inbox} tried to write to the inbox's database through a framework's connection. */
        SIDE_WRITE("the handler tried to write to the inbox's database through a framework's own connection, where the write would"
                + " commit without the receipt and repeat on a retry. Write through the handler's connection, or use SpringInbox,"
                + " JtaInbox, or receive in Micronaut's transaction. If the write is meant to commit by itself, call"
                + " allowingSideWrites() on the inbox."),
        /** The handler returned with the thread's interrupt flag set. */
        INTERRUPTED("the handler's thread was interrupted, so its work may be incomplete and was rolled back."
                + " Retry the event."),
        /** A callback that ran during Spring's or JTA's commit turned it into a rollback. */
        ROLLED_BACK_DURING_COMMIT("a callback rolled back or caught an SQL error while the handler's transaction was"
                + " committing. Move its SQL into the handler." + MAY_REPEAT);

        private final String message;

        Reason(String message) {
            this.message = message;
        }
    }

    private final Reason reason;

    HandlerTransactionException(Reason reason) {
        this(reason, null);
    }

    HandlerTransactionException(Reason reason, Throwable cause) {
        super(reason.message, cause);
        this.reason = reason;
    }

    /** The misuse that prevented the commit. */
    public Reason reason() {
        return reason;
    }
}
