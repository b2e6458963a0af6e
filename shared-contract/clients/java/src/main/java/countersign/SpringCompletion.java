package countersign;

import java.lang.StackWalker.StackFrame;
import java.lang.System.Logger.Level;
import java.sql.SQLException;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.WeakHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
import javax.sql.DataSource;
import org.postgresql.core.BaseConnection;
import org.postgresql.core.TransactionState;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;
import org.springframework.transaction.support.DefaultTransactionStatus;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionSynchronizationUtils;
import org.springframework.transaction.support.TransactionTemplate;

/**
 * Detects a call that no Spring commit will follow. Spring still reports an active transaction, and keeps its
 * connection bound, while the after-commit and after-completion hooks run. Proven misuse throws; the rest is logged.
 */
final class SpringCompletion {
    private static final System.Logger LOG = System.getLogger("countersign");
    private static final StackWalker STACK = StackWalker.getInstance(StackWalker.Option.RETAIN_CLASS_REFERENCE);
    private static final Map<DataSource, Boolean> AUTO_COMMIT = Collections.synchronizedMap(new WeakHashMap<>());
    private static final AtomicBoolean WARNED_OF_UNKNOWN_MANAGER = new AtomicBoolean();
    private static final String REMEDY = "call it before the commit, as with TransactionPhase.BEFORE_COMMIT,"
            + " or in a transaction with Propagation.REQUIRES_NEW";

    /** The transaction has already committed or rolled back. */
    static final class Completed extends SQLException {
        private static final long serialVersionUID = 1;

        Completed(String operation) {
            super(operation + " was called after the Spring transaction completed; " + REMEDY, "25P01");
        }
    }

    private SpringCompletion() {}

    /** Spring turns synchronization off before it calls {@code afterCompletion}. */
    static boolean inAfterCompletion() {
        return TransactionSynchronizationManager.isActualTransactionActive()
                && !TransactionSynchronizationManager.isSynchronizationActive();
    }

    /**
     * Handles a call on the connection of a completed transaction. It throws, unless the pool is in auto-commit mode:
     * restoring that mode commits the call, and an application may depend on it.
     */
    static void tooLate(DataSource source, String operation) throws Completed {
        if (!Boolean.TRUE.equals(AUTO_COMMIT.computeIfAbsent(source, SpringCompletion::autoCommitOf))) {
            throw new Completed(operation);
        }
        LOG.log(Level.WARNING, new Completed(operation).getMessage() + ". It is not atomic with that transaction");
    }

    private static Boolean autoCommitOf(DataSource source) {
        try (var connection = source.getConnection()) {
            return connection.getAutoCommit();
        } catch (SQLException unknown) {
            return null;
        }
    }

    /** Checks a call while Spring reports an active transaction. Only the call stack shows a hook. */
    static void requireUncommitted(BaseConnection connection, DataSource source, String operation) throws Completed {
        StackFrame invoker = STACK.walk(frames -> frames.filter(SpringCompletion::invokesHooks).findFirst()).orElse(null);
        if (invoker == null) {
            return;
        }
        if (invoker.getMethodName().equals("invokeAfterCommit") ? beganOutsideHook() : joinedByAnnotation()) {
            tooLate(source, operation);
            return;
        }

        // The hook has either begun a transaction or joined the completed one, and what follows tells which.
        TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
            private boolean sawTheEnd;

            @Override
            public int getOrder() {
                return HIGHEST_PRECEDENCE;
            }

            @Override
            public void beforeCompletion() {
                sawTheEnd = true;
            }

            @Override
            public void afterCommit() {
                reportIf(connection.getTransactionState() == TransactionState.OPEN);
            }

            @Override
            public void afterCompletion(int status) {
                reportIf(!sawTheEnd);
            }

            private void reportIf(boolean joined) {
                try {
                    if (joined) {
                        tooLate(source, operation);
                    }
                } catch (Completed error) {
                    LOG.log(Level.ERROR, error.getMessage() + ". It returned, but nothing will commit it");
                }
            }
        });
    }

    /** Whether the running {@code afterCommit} hook certainly belongs to the current transaction. */
    private static boolean beganOutsideHook() {
        List<StackFrame> inHook = STACK.walk(frames -> frames.takeWhile(frame -> !invokesHooks(frame)).toList());
        Class<?> hook = inHook.get(inHook.size() - 1).getDeclaringClass();
        // A new transaction has its own hooks, though one may be of that class. @Transactional names it after its method.
        String name = String.valueOf(TransactionSynchronizationManager.getCurrentTransactionName());
        return TransactionSynchronizationManager.getSynchronizations().stream().anyMatch(hook::isInstance)
                && inHook.stream().noneMatch(frame -> frame.getDeclaringClass() == TransactionTemplate.class
                        || name.endsWith("." + frame.getMethodName()));
    }

    /** Whether a {@code @Transactional} method has joined the completed transaction from {@code afterCompletion}. */
    private static boolean joinedByAnnotation() {
        List<StackFrame> inHook = STACK.walk(frames -> frames.takeWhile(frame -> !invokesHooks(frame)).toList());
        // Joining an open transaction starts no synchronization. The class is named as text because it needs spring-aop.
        return inHook.stream().anyMatch(frame -> frame.getClassName().endsWith(".TransactionInterceptor"))
                // Under either of these, the current status is that of an enclosing method, if there is one.
                && inHook.stream().map(StackFrame::getDeclaringClass).noneMatch(
                        type -> type == TransactionTemplate.class || type == AbstractPlatformTransactionManager.class)
                && TransactionAspectSupport.currentTransactionStatus() instanceof DefaultTransactionStatus status
                && status.isNewSynchronization() && !status.isNewTransaction() && status.hasTransaction();
    }

    /** Warns if the application leaves a transaction open on a connection that Spring only closes. */
    static void expectOwnCommit(BaseConnection connection, String operation, boolean mayBeJta) {
        TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
            @Override
            public void beforeCommit(boolean readOnly) {
                if (connection.getTransactionState() == TransactionState.OPEN
                        && !(mayBeJta && WARNED_OF_UNKNOWN_MANAGER.getAndSet(true))) {
                    LOG.log(Level.WARNING, operation + " ran on a connection that Spring will close without a commit"
                            + (mayBeJta ? ", unless JTA has enlisted it" : "")
                            + "; use @Transactional with the transaction manager of that DataSource");
                }
            }
        });
    }

    private static boolean invokesHooks(StackFrame frame) {
        return frame.getDeclaringClass() == TransactionSynchronizationUtils.class
                && frame.getMethodName().startsWith("invokeAfter");
    }
}
