package countersign;

import jakarta.persistence.EntityManager;
import jakarta.transaction.Status;
import jakarta.transaction.TransactionManager;
import java.sql.SQLException;
import java.time.Instant;
import java.util.List;
import java.util.Objects;
import java.util.function.UnaryOperator;
import javax.sql.DataSource;

/**
 * Appends events in the current JTA transaction. It is immutable and thread-safe, and is separate from {@link Outbox}
 * so that callers of that class compile and run without Jakarta.
 *
 * <p>Its methods are those of {@code Outbox}. They throw {@link JtaException}, or JPA's exception if the flush fails.
 * Any failure marks the transaction rollback-only. A call after the transaction's commit commits separately, and logs an error.
 */
public final class JtaOutbox {
    private final Outbox outbox;
    private final Jta jta;

    /** For an application without JPA. With the outbox of a {@link RecordingOutbox}, the other arguments may be null. */
    public JtaOutbox(Outbox outbox, TransactionManager manager, DataSource dataSource) {
        this(outbox, manager, dataSource, null);
    }

    /** Flushes {@code entityManager} before each call. It must follow the current transaction, as an injected one does. */
    public JtaOutbox(Outbox outbox, TransactionManager manager, DataSource dataSource, EntityManager entityManager) {
        this(outbox, new Jta(manager, dataSource, entityManager));
    }

    private JtaOutbox(Outbox outbox, Jta jta) {
        this.outbox = Objects.requireNonNull(outbox, "outbox");
        this.jta = jta;

        if (!outbox.isRecording()) {
            Objects.requireNonNull(jta.manager(), "manager");
            Objects.requireNonNull(jta.dataSource(), "dataSource");
        }
    }

    /** A copy with other metadata: {@code outbox.with(options -> options.tenantId("acme")).append(…)}. */
    public JtaOutbox with(UnaryOperator<Outbox> options) {
        return new JtaOutbox(options.apply(outbox), jta);
    }

    /** Appends an event, leaves its order to the outbox, and returns its id. */
    public String append(String contract, String aggregateId, Object payload) {
        return run(connection -> outbox.append(connection, contract, aggregateId, payload));
    }

    /** Appends an event whose {@code sequence} is the aggregate's version, and returns its id. */
    public String append(String contract, String aggregateId, long sequence, Object payload) {
        return run(connection -> outbox.append(connection, contract, aggregateId, sequence, payload));
    }

    /** Appends an event of a type, leaves its order to the outbox, and returns its id. */
    public <T> String append(EventType<T> type, String aggregateId, T payload) {
        return run(connection -> outbox.append(connection, type, aggregateId, payload));
    }

    /** Appends an event of a type, whose {@code sequence} is the aggregate's version, and returns its id. */
    public <T> String append(EventType<T> type, String aggregateId, long sequence, T payload) {
        return run(connection -> outbox.append(connection, type, aggregateId, sequence, payload));
    }

    /** An event for {@link #appendMany}, with this outbox's metadata. The outbox numbers it. */
    public NewEvent event(String contract, String aggregateId, Object payload) {
        return outbox.event(contract, aggregateId, payload);
    }

    /** An event for {@link #appendMany}, with this outbox's metadata. */
    public NewEvent event(String contract, String aggregateId, long sequence, Object payload) {
        return outbox.event(contract, aggregateId, sequence, payload);
    }

    /** An event of a type for {@link #appendMany}. The outbox numbers it. */
    public <T> NewEvent event(EventType<T> type, String aggregateId, T payload) {
        return outbox.event(type, aggregateId, payload);
    }

    /** An event of a type for {@link #appendMany}. */
    public <T> NewEvent event(EventType<T> type, String aggregateId, long sequence, T payload) {
        return outbox.event(type, aggregateId, sequence, payload);
    }

    /** Appends events in order, in one round trip, and returns their ids. */
    public List<String> appendMany(List<NewEvent> events) {
        return run(connection -> outbox.appendMany(connection, events));
    }

    /** Stores an event that enters the outbox at {@code deliverAt}, and returns its id. */
    public String schedule(Instant deliverAt, String contract, String aggregateId, Object payload) {
        return run(connection -> outbox.schedule(connection, deliverAt, contract, aggregateId, payload));
    }

    /** Schedules an event of a type, and returns its id. */
    public <T> String schedule(Instant deliverAt, EventType<T> type, String aggregateId, T payload) {
        return run(connection -> outbox.schedule(connection, deliverAt, type, aggregateId, payload));
    }

    /** Cancels a scheduled event. Returns false if it is unknown or has entered the outbox. */
    public boolean cancelScheduled(String eventId) {
        return run(connection -> outbox.cancelScheduled(connection, eventId));
    }

    /** Schedules an event in place of the one that is pending under {@code key}, and returns its new id. */
    public String scheduleByKey(String key, Instant deliverAt, String contract, String aggregateId, Object payload) {
        return run(connection -> outbox.scheduleByKey(connection, key, deliverAt, contract, aggregateId, payload));
    }

    /** Schedules an event of a type by key, and returns its new id. */
    public <T> String scheduleByKey(String key, Instant deliverAt, EventType<T> type, String aggregateId, T payload) {
        return run(connection -> outbox.scheduleByKey(connection, key, deliverAt, type, aggregateId, payload));
    }

    /** Cancels the event that is pending under {@code key}. Returns false if there is none. */
    public boolean cancelByKey(String key) {
        return run(connection -> outbox.cancelByKey(connection, key));
    }

    private <T> T run(Transactions.Work<T> work) {
        if (outbox.isRecording()) {
            return record(work);
        }
        if (jta.status() == Status.STATUS_COMMITTED) {
            return runAfterCommit(work);
        }
        if (jta.status() != Status.STATUS_ACTIVE) {
            throw new JtaException("no JTA transaction is active, or it can no longer commit;"
                    + " call the outbox in a @Transactional method, and not after the transaction's completion");
        }

        try {
            jta.flush();
            return jta.withConnection(work);
        } catch (Throwable error) {
            // The driver reports the commit of an aborted transaction as a success, and CDI only logs an observer's error.
            jta.setRollbackOnly(error);
            throw error;
        }
    }

    /** The row is stored, and an observer's exception would only be logged. */
    private <T> T runAfterCommit(Transactions.Work<T> work) {
        T result = jta.inNewTransaction(work);
        System.getLogger("countersign").log(System.Logger.Level.ERROR, "the outbox was called after the JTA transaction committed,"
                + " so the call committed separately. It is not atomic with that transaction; call it before the commit, as"
                + " with TransactionPhase.BEFORE_COMPLETION");
        return result;
    }

    private static <T> T record(Transactions.Work<T> work) {
        try {
            return work.run(null);
        } catch (SQLException error) {
            throw new JtaException(error);
        }
    }
}
