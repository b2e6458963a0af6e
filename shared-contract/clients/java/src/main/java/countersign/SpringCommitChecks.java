package countersign;

import java.lang.StackWalker.StackFrame;
import java.lang.System.Logger.Level;
import java.sql.SQLException;
import java.util.concurrent.atomic.AtomicBoolean;
import org.postgresql.core.BaseConnection;
import org.postgresql.core.TransactionState;
import org.springframework.dao.InvalidDataAccessApiUsageException;
import org.springframework.transaction.interceptor.RuleBasedTransactionAttribute;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Fails a Spring commit that would lose an event or an effect. Spring rolls back after these exceptions. */
final class SpringCommitChecks {
    private static final String TRANSACTION_ID = "SELECT pg_current_xact_id_if_assigned()";
    private static final AtomicBoolean WARNED_OF_UNKNOWN_MANAGER = new AtomicBoolean();

    private SpringCommitChecks() {}

    /** Call it after a statement on a connection that Spring only closes. Under JTA, the transaction manager commits it. */
    static void expectOwnCommit(BaseConnection connection, String operation, boolean mayBeJta) throws SQLException {
        String problem = operation + " ran on a connection that Spring will close without a commit"
                + (mayBeJta ? ", unless JTA has enlisted it" : "") + "; use @Transactional with the transaction manager of that DataSource";
        String id = mayBeJta ? null : Transactions.query(connection, TRANSACTION_ID);

        beforeCommit(() -> {
            if (connection.getTransactionState() != TransactionState.OPEN) {
                return;
            }
            if (mayBeJta && !WARNED_OF_UNKNOWN_MANAGER.getAndSet(true)) {
                System.getLogger("countersign").log(Level.WARNING, problem);
            }
            // The application may have committed, and then begun another transaction.
            if (id != null && id.equals(Spring.unchecked(connection, open -> Transactions.query(open, TRANSACTION_ID)))) {
                throw new InvalidDataAccessApiUsageException(problem);
            }
        });
    }

    /** By default, {@code @Transactional} commits after a checked exception, and the redelivery would be a duplicate. */
    static void expectNoExceptionAfterReceipt() {
        beforeCommit(() -> {
            if (commitsAfterException() && !Aspect.hasNoRollbackRule()) {
                throw new InvalidDataAccessApiUsageException("a @Transactional method threw a checked exception after receive,"
                        + " so the transaction was rolled back instead of committing a receipt without its effect; Spring has"
                        + " logged that exception. Add rollbackFor = Exception.class, or use SpringInbox.handle");
            }
        });
    }

    /**
     * Spring has no public hook for this: neither {@code TransactionSynchronization} nor {@code TransactionExecutionListener} gets
     * the method's exception, and {@code MethodRollbackEvent} is published only for a rollback. If a release renames these
     * methods, the check refuses nothing, so test-extended.sh runs it on each supported version.
     */
    private static boolean commitsAfterException() {
        return StackWalker.getInstance().walk(frames -> frames.map(StackFrame::getMethodName)
                .dropWhile(method -> !method.equals("processCommit")).skip(1).dropWhile("commit"::equals)
                .findFirst().filter("completeTransactionAfterThrowing"::equals).isPresent());
    }

    private static void beforeCommit(Runnable check) {
        TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
            @Override
            public void beforeCommit(boolean readOnly) {
                check.run();
            }
        });
    }

    /** Reads the current method's annotation, which Spring shows only to subclasses. */
    private abstract static class Aspect extends TransactionAspectSupport {
        /** Spring wraps the rules, and only their text passes through the wrapper. */
        static boolean hasNoRollbackRule() {
            return String.valueOf(currentTransactionInfo().getTransactionAttribute())
                    .contains("," + RuleBasedTransactionAttribute.PREFIX_COMMIT_RULE);
        }
    }
}
