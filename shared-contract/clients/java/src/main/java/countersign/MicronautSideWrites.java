package countersign;

import io.micronaut.core.propagation.PropagatedContext;
import io.micronaut.core.propagation.ThreadPropagatedContextElement;
import io.micronaut.transaction.TransactionOperations;
import io.micronaut.transaction.TransactionStatus;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;

/** {@link SideWrites} for Micronaut Data JDBC, which propagates a new context for each transaction. */
final class MicronautSideWrites implements ThreadPropagatedContextElement<Void> {
    private final SideWrites guard;
    private final List<TransactionOperations<?>> managers =
            MicronautContexts.beans(TransactionOperations.class).stream().<TransactionOperations<?>>map(bean -> bean).toList();
    private final List<TransactionStatus<?>> seen = new ArrayList<>();

    private MicronautSideWrites(SideWrites guard) {
        this.guard = guard;
    }

    /** Returns the action that removes the guard. */
    static Runnable install(SideWrites guard) {
        return PropagatedContext.getOrEmpty().plus(new MicronautSideWrites(guard)).propagate()::close;
    }

    /** Micronaut also calls this on other threads, which the guard leaves alone. */
    @Override
    public Void updateThreadContext() {
        if (SideWrites.current() == guard) {
            managers.forEach(manager -> manager.findTransactionStatus().ifPresent(status -> SideWrites.attempt(() -> restrict(status))));
        }
        return null;
    }

    private void restrict(TransactionStatus<?> status) throws SQLException {
        if (status.isNewTransaction() && !seen.contains(status) && status.getConnection() instanceof Connection connection) {
            seen.add(status);
            if (guard.covers(connection)) {
                SideWrites.restrict(connection);
            }
        }
    }

    @Override
    public void restoreThreadContext(Void none) {}
}
