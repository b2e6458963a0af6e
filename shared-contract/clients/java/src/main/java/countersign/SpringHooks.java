package countersign;

import java.lang.StackWalker.StackFrame;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;
import org.springframework.transaction.support.DefaultTransactionStatus;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionSynchronizationUtils;
import org.springframework.transaction.support.TransactionTemplate;

/**
 * The after-commit and after-completion hooks that this thread is running. Spring still reports an active transaction
 * there, and keeps its connection bound, so only the call stack shows a hook and the outcome that it follows.
 */
final class SpringHooks {
    private static final StackWalker STACK = StackWalker.getInstance(StackWalker.Option.RETAIN_CLASS_REFERENCE);
    private static volatile List<Integer> committedCallSite;

    private final List<StackFrame> stack = STACK.walk(frames -> frames.toList());
    /** The frames of the innermost hook. */
    private final List<StackFrame> inHook = stack.stream().takeWhile(frame -> !invokesHooks(frame)).toList();

    private SpringHooks() {}

    /** Null outside a hook. */
    static SpringHooks running() {
        return STACK.walk(frames -> frames.anyMatch(SpringHooks::invokesHooks)) ? new SpringHooks() : null;
    }

    /** Spring turns synchronization off before it calls {@code afterCompletion}. */
    static boolean inAfterCompletion() {
        return TransactionSynchronizationManager.isActualTransactionActive()
                && !TransactionSynchronizationManager.isSynchronizationActive();
    }

    /** Whether the current transaction is certainly the completed one, and not one that the hook has begun. */
    boolean isInCompletedTransaction() {
        return inAfterCompletion() || (isAfterCommit(stack.get(inHook.size())) ? beganOutsideHook() : joinedByAnnotation());
    }

    /** False after a rollback or an unknown outcome. */
    boolean followsCommit() {
        // A transaction that joins a completed one also calls afterCommit, so an enclosing afterCompletion decides.
        List<Integer> site = afterCompletionCallSite();
        return site.isEmpty() || site.equals(committedCallSite()) && site.stream().allMatch(line -> line > 0);
    }

    /** The lines from which the transaction manager has called the innermost {@code afterCompletion}. Each outcome has its own. */
    private List<Integer> afterCompletionCallSite() {
        return stack.stream().dropWhile(frame -> !invokesHooks(frame) || isAfterCommit(frame))
                .filter(frame -> frame.getDeclaringClass() == AbstractPlatformTransactionManager.class)
                .limit(3).map(StackFrame::getLineNumber).toList();
    }

    /** The lines depend on Spring's version, so they are observed once, on a thread that has no transaction. */
    private static List<Integer> committedCallSite() {
        if (committedCallSite == null) {
            committedCallSite = CompletableFuture.supplyAsync(EmptyTransactions::observeCommit, task -> new Thread(task).start()).join();
        }
        return committedCallSite;
    }

    /** Whether the running {@code afterCommit} hook certainly belongs to the current transaction. */
    private boolean beganOutsideHook() {
        Class<?> hook = inHook.getLast().getDeclaringClass();
        // A new transaction has its own hooks, though one may be of that class. @Transactional names it after its method.
        String name = String.valueOf(TransactionSynchronizationManager.getCurrentTransactionName());
        return TransactionSynchronizationManager.getSynchronizations().stream().anyMatch(hook::isInstance)
                && inHook.stream().noneMatch(frame -> frame.getDeclaringClass() == TransactionTemplate.class
                        || name.endsWith("." + frame.getMethodName()));
    }

    /** Whether a {@code @Transactional} method has joined the completed transaction from {@code afterCompletion}. */
    private boolean joinedByAnnotation() {
        // Joining an open transaction starts no synchronization. The class is named as text because it needs spring-aop.
        return inHook.stream().anyMatch(frame -> frame.getClassName().endsWith(".TransactionInterceptor"))
                // Under either of these, the current status is that of an enclosing method, if there is one.
                && inHook.stream().map(StackFrame::getDeclaringClass).noneMatch(
                        type -> type == TransactionTemplate.class || type == AbstractPlatformTransactionManager.class)
                && TransactionAspectSupport.currentTransactionStatus() instanceof DefaultTransactionStatus status
                && status.isNewSynchronization() && !status.isNewTransaction() && status.hasTransaction();
    }

    private static boolean invokesHooks(StackFrame frame) {
        return frame.getDeclaringClass() == TransactionSynchronizationUtils.class
                && frame.getMethodName().startsWith("invokeAfter");
    }

    private static boolean isAfterCommit(StackFrame invoker) {
        return invoker.getMethodName().equals("invokeAfterCommit");
    }

    /** A transaction manager without a database. */
    private static final class EmptyTransactions extends AbstractPlatformTransactionManager {
        static List<Integer> observeCommit() {
            List<Integer> site = new ArrayList<>();
            new TransactionTemplate(new EmptyTransactions()).executeWithoutResult(
                    status -> TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                        @Override
                        public void afterCompletion(int outcome) {
                            site.addAll(new SpringHooks().afterCompletionCallSite());
                        }
                    }));
            return site;
        }

        @Override
        protected Object doGetTransaction() {
            return this;
        }

        @Override
        protected void doBegin(Object transaction, TransactionDefinition definition) {}

        @Override
        protected void doCommit(DefaultTransactionStatus status) {}

        @Override
        protected void doRollback(DefaultTransactionStatus status) {}
    }
}
