package countersign;

import jakarta.annotation.Priority;
import jakarta.inject.Inject;
import jakarta.interceptor.AroundInvoke;
import jakarta.interceptor.Interceptor;
import jakarta.interceptor.InvocationContext;
import jakarta.transaction.TransactionSynchronizationRegistry;
import jakarta.transaction.Transactional;
import jakarta.transaction.Transactional.TxType;
import java.io.Serializable;
import java.util.stream.Stream;

/**
 * Rolls back when a checked exception leaves a {@code @Transactional} method after {@link Inbox#receive} has stored a
 * receipt. JTA would commit, and the redelivery would be a duplicate. A CDI container finds these interceptors through
 * META-INF/beans.xml; do not use them yourself.
 */
public abstract class JtaReceipts implements Serializable {
    private static final long serialVersionUID = 1;
    /** Inside the container's own interceptor, which begins and ends the transaction. */
    private static final int PRIORITY = Interceptor.Priority.PLATFORM_BEFORE + 201;

    @Inject
    TransactionSynchronizationRegistry registry;

    JtaReceipts() {}

    @AroundInvoke
    Object intercept(InvocationContext invocation) throws Exception {
        Object earlier = latestReceipt();
        try {
            return ScopedValue.where(Inbox.AFTER_RECEIPT, this::recordReceipt).call(invocation::proceed);
        } catch (Exception error) {
            Object latest = error instanceof RuntimeException ? null : latestReceipt();
            if (latest != null && latest != earlier && !isExempt(error, invocation)) {
                registry.setRollbackOnly();
            }
            throw error;
        }
    }

    private Object latestReceipt() {
        return registry.getTransactionKey() == null ? null : registry.getResource(JtaReceipts.class);
    }

    /** The receipt belongs to the thread's transaction, which a nested method may have suspended or replaced. */
    private void recordReceipt() {
        if (registry.getTransactionKey() != null) {
            registry.putResource(JtaReceipts.class, new Object());
        }
    }

    private static boolean isExempt(Exception error, InvocationContext invocation) {
        return Stream.of(invocation.getInterceptorBinding(Transactional.class).dontRollbackOn()).anyMatch(type -> type.isInstance(error));
    }

    /** For the default type of transaction. */
    @Interceptor
    @Priority(PRIORITY)
    @Transactional(TxType.REQUIRED)
    public static class Required extends JtaReceipts {
        private static final long serialVersionUID = 1;
    }

    /** For the other type that begins a transaction. */
    @Interceptor
    @Priority(PRIORITY)
    @Transactional(TxType.REQUIRES_NEW)
    public static class RequiresNew extends JtaReceipts {
        private static final long serialVersionUID = 1;
    }
}
