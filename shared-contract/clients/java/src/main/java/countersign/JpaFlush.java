package countersign;

import jakarta.persistence.EntityManager;
import org.hibernate.engine.spi.SharedSessionContractImplementor;

/** Writes JPA's pending changes, so that their row locks precede the aggregate's lock. It is loaded only with JPA. */
final class JpaFlush {
    private JpaFlush() {}

    static void flush(EntityManager entityManager) {
        if (inEntityCallback()) {
            Hibernate.executeBatch(entityManager);
        } else {
            entityManager.flush();
        }
    }

    /** A flush from a callback such as {@code @PostUpdate} would recurse, and JPA has no API to detect one. */
    static boolean inEntityCallback() {
        return StackWalker.getInstance().walk(frames -> frames.map(StackWalker.StackFrame::getClassName).anyMatch(
                name -> name.startsWith("org.hibernate.event.")));
    }

    /** Loaded only in a callback from Hibernate. */
    private static final class Hibernate {
        /** With JDBC batching, {@code @PostUpdate} runs while the UPDATE is still queued and holds no row lock. */
        static void executeBatch(EntityManager entityManager) {
            if (entityManager.getDelegate() instanceof SharedSessionContractImplementor session) {
                session.getJdbcCoordinator().executeBatch();
            }
        }
    }
}
