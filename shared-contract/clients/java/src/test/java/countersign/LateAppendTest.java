package countersign;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import countersign.Shop.Order;
import countersign.Shop.Placed;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.function.Consumer;
import java.util.logging.Logger;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.AfterParameterizedClassInvocation;
import org.junit.jupiter.params.BeforeParameterizedClassInvocation;
import org.junit.jupiter.params.Parameter;
import org.junit.jupiter.params.ParameterizedClass;
import org.junit.jupiter.params.provider.CsvSource;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.event.TransactionPhase;
import org.springframework.transaction.event.TransactionalEventListener;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Appends in the hooks that run after a Spring transaction, with JDBC and with both of Hibernate's connection modes. */
@ParameterizedClass
@CsvSource({"true, JDBC", "false, JDBC", "true, HOLD", "false, HOLD", "true, RELEASE_AFTER_TRANSACTION"})
class LateAppendTest {
    private static final Logger LOG = Logger.getLogger("countersign");
    private static final List<String> LOGGED = new ArrayList<>();
    private static final List<Exception> THROWN = new ArrayList<>();

    private static Database database;
    private static Outbox outbox;
    private static HikariDataSource pool;
    private static AnnotationConfigApplicationContext context;
    private static TransactionTemplate template;

    @Parameter(0)
    boolean autoCommit;

    @Parameter(1)
    String mode;

    record AfterCommit(Callable<?> work) {}

    record AfterCompletion(Callable<?> work) {}

    @EnableTransactionManagement(proxyTargetClass = true)
    static class Service {
        @Transactional
        public Object joined(Callable<?> work) throws Exception {
            return work.call();
        }

        @TransactionalEventListener
        public void on(AfterCommit event) {
            attempt(event.work);
        }

        @TransactionalEventListener(phase = TransactionPhase.AFTER_COMPLETION)
        public void on(AfterCompletion event) {
            attempt(event.work);
        }
    }

    @BeforeAll
    static void start(@TempDir Path directory) throws Exception {
        database = Database.withContract(directory);
        database.jdbc.execute("ALTER TABLE orders ADD UNIQUE (total) DEFERRABLE INITIALLY DEFERRED");
        outbox = new Outbox(database.contracts);
        LOG.setFilter(record -> !LOGGED.add(record.getLevel() + " " + record.getMessage()));
    }

    @BeforeParameterizedClassInvocation
    static void connect(boolean autoCommit, String mode) {
        pool = database.pool(autoCommit);
        pool.setMaximumPoolSize(1);
        PlatformTransactionManager manager = mode.equals("JDBC") ? new DataSourceTransactionManager(pool) : new JpaTransactionManager(
                database.jpa(pool, Map.of("hibernate.connection.handling_mode", "DELAYED_ACQUISITION_AND_" + mode), Order.class));
        template = new TransactionTemplate(manager);

        context = new AnnotationConfigApplicationContext();
        context.registerBean(PlatformTransactionManager.class, () -> manager);
        context.registerBean(Service.class);
        context.refresh();
    }

    @AfterEach
    void empty() {
        database.empty();
        LOGGED.clear();
        THROWN.clear();
    }

    @AfterParameterizedClassInvocation
    static void disconnect() {
        context.close();
        pool.close();
    }

    @AfterAll
    static void stop() {
        LOG.setFilter(null);
        database.close();
    }

    private static void attempt(Callable<?> work) {
        try {
            work.call();
        } catch (Exception error) {
            THROWN.add(error);
        }
    }

    private static String append() {
        return outbox.append(pool, "shop.order.placed", "a", new Placed(1));
    }

    private static void place(Runnable then) {
        template.executeWithoutResult(status -> {
            new JdbcTemplate(pool).update("INSERT INTO orders VALUES ('a', 1)");
            then.run();
        });
    }

    private static final List<Callable<?>> APPENDS = List.of(
            LateAppendTest::append,
            () -> context.getBean(Service.class).joined(LateAppendTest::append),
            () -> template.execute(status -> append()),
            () -> {
                var connection = DataSourceUtils.getConnection(pool);
                try {
                    return outbox.appendMany(connection, List.of(outbox.event("shop.order.placed", "a", new Placed(1))));
                } finally {
                    DataSourceUtils.releaseConnection(connection, pool);
                }
            });

    private static final List<Consumer<Callable<?>>> HOOKS = List.of(
            work -> context.publishEvent(new AfterCommit(work)),
            work -> context.publishEvent(new AfterCompletion(work)),
            work -> TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                @Override
                public void afterCommit() {
                    attempt(work);
                }
            }));

    @Test
    void storesTheEventAfterACommitAndLogsAnError() {
        for (var hook : HOOKS) {
            for (var append : APPENDS) {
                place(() -> hook.accept(append));

                String which = "hook " + HOOKS.indexOf(hook) + ", append " + APPENDS.indexOf(append);
                assertEquals(List.of(), THROWN, which);
                assertTrue(LOGGED.size() == 1 && LOGGED.get(0).matches("SEVERE .*BEFORE_COMMIT.*"), which + LOGGED);
                database.assertCommitted(List.of(1), List.of(1));
                empty();
            }
        }
    }

    @Test
    void throwsAfterARollbackOrAFailedCommit() {
        List<Runnable> failures = List.of(
                () -> new JdbcTemplate(pool).execute("SELECT 1 / 0"),
                () -> new JdbcTemplate(pool).update("INSERT INTO orders VALUES ('fails in the commit', 1)"));
        for (Runnable failure : failures) {
            for (var append : APPENDS) {
                assertThrows(RuntimeException.class, () -> place(() -> {
                    context.publishEvent(new AfterCompletion(append));
                    failure.run();
                }));

                assertEquals(1, THROWN.size(), "failure " + failures.indexOf(failure) + ", append " + APPENDS.indexOf(append));
                database.assertCommitted(List.of(), List.of());
                empty();
            }
        }
    }

    @Test
    void aRejectedEventDoesNotAffectTheOtherListeners() {
        place(() -> List.<Callable<?>>of(LateAppendTest::append, () -> outbox.append(pool, "shop.order.placed", "a", new Placed(-1)),
                LateAppendTest::append).forEach(work -> context.publishEvent(new AfterCommit(work))));

        assertEquals(1, THROWN.size());
        database.assertCommitted(List.of(1), Collections.nCopies(2, 1));
    }

    @Test
    void storesTheEventAfterAReadOnlyTransaction() {
        var readOnly = new TransactionTemplate(template.getTransactionManager());
        readOnly.setReadOnly(true);

        readOnly.executeWithoutResult(status -> context.publishEvent(new AfterCommit(LateAppendTest::append)));

        assertEquals(List.of(), THROWN);
        database.assertCommitted(List.of(), List.of(1));
    }

    @Test
    void neverCommitsAReceiptByItself() {
        place(() -> HOOKS.forEach(hook -> hook.accept(() -> new Inbox("billing").receive(pool, new Event("e-1", new byte[] {1})))));

        assertEquals(HOOKS.size(), THROWN.size());
        assertFalse(database.jdbc.queryForObject("SELECT EXISTS (TABLE countersign.inbox_receipt)", Boolean.class));
    }
}
