package countersign;

import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;

import countersign.Shop.Order;
import countersign.Shop.Placed;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.Id;
import jakarta.persistence.OptimisticLockException;
import jakarta.persistence.PersistenceException;
import jakarta.persistence.PostPersist;
import jakarta.persistence.PostUpdate;
import jakarta.persistence.Table;
import jakarta.persistence.Version;
import java.nio.file.Path;
import java.sql.Connection;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.FutureTask;
import org.hibernate.exception.ConstraintViolationException;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.event.EventListener;
import org.springframework.dao.DataIntegrityViolationException;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.orm.ObjectOptimisticLockingFailureException;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.event.TransactionPhase;
import org.springframework.transaction.event.TransactionalEventListener;

/** Appends from entity callbacks and beside pending changes, with Hibernate's JDBC batching on. */
class JpaTest {
    private static Database database;
    private static Outbox outbox;
    private static EntityManager entityManager;
    private static AnnotationConfigApplicationContext context;
    private static Shop shop;

    @Entity(name = "VersionedOrder")
    @Table(name = "orders")
    static class VersionedOrder {
        @Id
        String id = "a";
        int total;
        @Version
        int version;
        transient Runnable afterWrite = () -> {};

        @PostPersist
        @PostUpdate
        void written() {
            afterWrite.run();
        }
    }

    record Immediately(int total) {}

    record BeforeCommit(int total) {}

    static class Listeners {
        @EventListener
        public void on(Immediately event) {
            append(event.total);
        }

        @TransactionalEventListener(phase = TransactionPhase.BEFORE_COMMIT)
        public void on(BeforeCommit event) {
            append(event.total);
        }
    }

    @BeforeAll
    static void start(@TempDir Path directory) throws Exception {
        database = Database.withContract(directory);
        database.jdbc.execute("ALTER TABLE orders ADD version integer DEFAULT 0");
        outbox = new Outbox(database.contracts);
        var factory = database.jpa(Map.of("hibernate.jdbc.batch_size", "50"), Order.class, VersionedOrder.class);
        entityManager = SharedEntityManagerCreator.createSharedEntityManager(factory);
        context = new AnnotationConfigApplicationContext();
        context.registerBean(PlatformTransactionManager.class, () -> new JpaTransactionManager(factory));
        context.registerBean(Shop.class, () -> new Shop(outbox));
        context.registerBean(Listeners.class);
        context.refresh();
        shop = context.getBean(Shop.class);
    }

    @AfterEach
    void empty() {
        database.empty();
    }

    @AfterAll
    static void stop() {
        context.close();
        database.close();
    }

    private static String append(int total) {
        return outbox.append(database.pool, "shop.order.placed", "a", new Placed(total));
    }

    private static Object update(int total, Runnable afterUpdate) throws Exception {
        return shop.transactional(() -> {
            Order order = entityManager.find(Order.class, "a");
            order.afterUpdate = afterUpdate;
            return order.total = total;
        });
    }

    /** The first writer appends and waits. Unless it holds the row lock by then, the second one commits before it. */
    @Test
    void appendsFromPostUpdateKeepTheCommitOrder() throws Exception {
        List<Runnable> firstAppends = List.of(() -> append(1), () -> context.publishEvent(new Immediately(1)));
        for (Runnable firstAppend : firstAppends) {
            database.empty();
            database.jdbc.update("INSERT INTO orders VALUES ('a', 0)");
            var second = new FutureTask<>(() -> update(2, () -> append(2)));
            update(1, () -> {
                firstAppend.run();
                new Thread(second).start();
                Database.awaitWaiter(DataSourceUtils.getConnection(database.pool), second);
            });
            second.get();
            database.assertCommitted(List.of(2), List.of(1, 2));
        }
    }

    private static void persistAndPublish(Object event) throws Exception {
        shop.transactional(() -> {
            var order = new VersionedOrder();
            order.total = 1;
            order.afterWrite = () -> context.publishEvent(event);
            entityManager.persist(order);
            return null;
        });
    }

    @Test
    void aPlainListenerOfAPostPersistEventCommitsWithTheRow() throws Exception {
        assertThrows(RuntimeException.class, () -> persistAndPublish(new Immediately(-1)));
        database.assertCommitted(List.of(), List.of());
        persistAndPublish(new Immediately(1));
        database.assertCommitted(List.of(1), List.of(1));
    }

    /** The guide warns of this. The commit's flush comes after Spring's before-commit callbacks. */
    @Test
    void aBeforeCommitListenerOfAPostPersistEventIsNeverCalled() throws Exception {
        persistAndPublish(new BeforeCommit(1));
        database.assertCommitted(List.of(1), List.of());
    }

    private static VersionedOrder changeAStaleOrder() {
        database.jdbc.update("INSERT INTO orders VALUES ('a', 0)");
        VersionedOrder order = entityManager.find(VersionedOrder.class, "a");
        database.jdbc.update("UPDATE orders SET version = 1");
        order.total = 1;
        return order;
    }

    private static void persistADuplicate() {
        database.jdbc.update("INSERT INTO orders VALUES ('a', 0)");
        entityManager.persist(new Order("a", 1));
    }

    /** Returns what the append throws, after checking that nothing commits although it was caught. */
    private static <T extends Exception> T appendError(Class<T> type, Runnable pendingChange, Callable<?> append) {
        var thrown = new FutureTask<>(() -> assertThrows(type, append::call));
        assertThrows(RuntimeException.class, () -> shop.transactional(() -> {
            pendingChange.run();
            thrown.run();
            return null;
        }));
        database.assertCommitted(List.of(), List.of());
        return assertDoesNotThrow(() -> thrown.get());
    }

    @Test
    void dataSourceOverloadsTranslateTheErrorsOfTheFlush() {
        List<Callable<?>> calls = List.of(() -> append(1),
                () -> outbox.appendMany(database.pool, List.of(outbox.event("shop.order.placed", "a", new Placed(1)))),
                () -> new Inbox("billing").receive(database.pool, new Event("e-1", new byte[0])));
        for (Callable<?> call : calls) {
            var stale = appendError(ObjectOptimisticLockingFailureException.class, JpaTest::changeAStaleOrder, call);
            assertInstanceOf(OptimisticLockException.class, stale.getCause());
            assertEquals("a", stale.getIdentifier());
            var duplicate = appendError(DataIntegrityViolationException.class, JpaTest::persistADuplicate, call);
            assertInstanceOf(ConstraintViolationException.class, duplicate.getCause());
        }
    }

    @Test
    void connectionOverloadsKeepJpasExceptions() {
        Callable<?> call = () -> {
            Connection connection = DataSourceUtils.getConnection(database.pool);
            return outbox.append(connection, "shop.order.placed", "a", new Placed(1));
        };
        appendError(OptimisticLockException.class, JpaTest::changeAStaleOrder, call);
        appendError(PersistenceException.class, JpaTest::persistADuplicate, call);
    }

    /** The append executes the batch that fails, inside the commit's flush. */
    @Test
    void aStaleVersionKeepsItsExceptionWhenACallbackAppends() {
        assertThrows(ObjectOptimisticLockingFailureException.class,
                () -> shop.transactional(() -> changeAStaleOrder().afterWrite = () -> append(1)));
        database.assertCommitted(List.of(), List.of());
    }
}
