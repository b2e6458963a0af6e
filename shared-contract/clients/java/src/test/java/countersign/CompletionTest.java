package countersign;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import countersign.Shop.Placed;
import java.io.IOException;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.logging.Logger;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.transaction.IllegalTransactionStateException;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.event.TransactionPhase;
import org.springframework.transaction.event.TransactionalEventListener;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Appends around the end of a Spring transaction, on a pool with auto-commit off, where nothing commits later. */
class CompletionTest {
    private static final Logger LOG = Logger.getLogger("countersign");
    private static final List<String> LOGGED = new ArrayList<>();
    private static final List<Exception> THROWN = new ArrayList<>();

    private static Database database;
    private static HikariDataSource pool;
    private static Outbox outbox;
    private static AnnotationConfigApplicationContext context;
    private static Service service;

    record Before(Callable<?> work) {}

    record After(Callable<?> work) {}

    @EnableTransactionManagement(proxyTargetClass = true)
    static class Service {
        @Transactional
        public void place(Runnable then) {
            new JdbcTemplate(pool).update("INSERT INTO orders VALUES ('a', 1)");
            then.run();
        }

        @Transactional
        public Object joined(Callable<?> work) throws Exception {
            return work.call();
        }

        @Transactional(propagation = Propagation.REQUIRES_NEW)
        public Object separately(Callable<?> work) throws Exception {
            return work.call();
        }

        @Transactional(noRollbackFor = IOException.class)
        public Object committingFailures(Callable<?> work) throws Exception {
            return work.call();
        }

        @Transactional(propagation = Propagation.SUPPORTS)
        public Object withoutTransaction(Callable<?> work) throws Exception {
            return work.call();
        }

        @TransactionalEventListener(phase = TransactionPhase.BEFORE_COMMIT)
        public void on(Before event) {
            attempt(event.work);
        }

        @TransactionalEventListener
        public void on(After event) {
            attempt(event.work);
        }
    }

    @BeforeAll
    static void start(@TempDir Path directory) throws Exception {
        database = Database.withContract(directory);
        pool = database.pool(false);
        outbox = new Outbox(database.contracts);
        context = new AnnotationConfigApplicationContext();
        context.registerBean(PlatformTransactionManager.class, () -> new DataSourceTransactionManager(pool));
        context.registerBean(Service.class);
        context.refresh();
        service = context.getBean(Service.class);
        LOG.setFilter(record -> !LOGGED.add(record.getMessage()));
    }

    @AfterEach
    void empty() {
        database.empty();
        LOGGED.clear();
        THROWN.clear();
    }

    @AfterAll
    static void stop() {
        LOG.setFilter(null);
        pool.close();
        database.close();
    }

    private static void attempt(Callable<?> work) {
        try {
            work.call();
        } catch (Exception error) {
            THROWN.add(error);
        }
    }

    private static void afterCommit(Callable<?> work) {
        TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
            @Override
            public void afterCommit() {
                attempt(work);
            }
        });
    }

    private static String append() {
        return outbox.append(pool, "shop.order.placed", "a", new Placed(1));
    }

    private static String appendOnConnection() throws SQLException {
        return outbox.append(DataSourceUtils.getConnection(pool), "shop.order.placed", "a", new Placed(1));
    }

    private static TransactionTemplate template(int propagation) {
        var template = new TransactionTemplate(context.getBean(PlatformTransactionManager.class));
        template.setPropagationBehavior(propagation);
        return template;
    }

    /** PostgreSQL sees no deadlock here, because the outer transaction waits in the application. */
    @Test
    void explainsTheWaitOfANewTransactionForTheOuterOnesAggregate() {
        service.place(() -> {
            append();
            attempt(() -> service.separately(() -> {
                new JdbcTemplate(pool).execute("SET LOCAL lock_timeout = '50ms'");
                return append();
            }));
        });

        var cause = assertInstanceOf(SQLException.class, THROWN.get(0).getCause());
        assertEquals("55P03", cause.getSQLState());
        String message = THROWN.get(0).getMessage();
        assertTrue(message.contains("appended an event for this aggregate") && message.contains("REQUIRES_NEW"), message);
        database.assertCommitted(List.of(1), List.of(1));
    }

    @Test
    void acceptsAnAppendBeforeTheCommitOrInANewTransaction() {
        Callable<?> besideAHook = () -> {
            afterCommit(() -> null);
            return append();
        };
        List<Callable<?>> appends = List.of(
                () -> service.separately(CompletionTest::append),
                () -> service.separately(() -> {
                    context.publishEvent(new Before(CompletionTest::append));
                    return null;
                }),
                () -> service.separately(() -> service.joined(besideAHook)),
                () -> template(TransactionDefinition.PROPAGATION_REQUIRES_NEW).execute(status -> {
                    attempt(besideAHook);
                    return null;
                }));
        service.place(() -> {
            context.publishEvent(new Before(CompletionTest::append));
            appends.forEach(work -> {
                afterCommit(work);
                context.publishEvent(new After(work));
            });
        });
        assertEquals(List.of(List.of(), List.of()), List.of(THROWN, LOGGED));
        database.assertCommitted(List.of(1), Collections.nCopies(9, 1));
    }

    @Test
    void failsIfNothingCommitsABoundConnection() throws Exception {
        service.withoutTransaction(() -> {
            Connection connection = DataSourceUtils.getConnection(pool);
            appendOnConnection();
            connection.commit();
            Transactions.query(connection, "SELECT 1");
            return assertThrows(IllegalTransactionStateException.class, CompletionTest::append);
        });

        var error = assertThrows(DataAccessException.class, () -> service.withoutTransaction(CompletionTest::appendOnConnection));

        assertTrue(error.getMessage().contains("close without a commit"), error.getMessage());
        database.assertCommitted(List.of(), List.of(1));
    }

    /** test-extended.sh repeats this class for each supported version, which another dependency could override. */
    @Test
    void runsOnTheRequestedVersionOfSpring() {
        assertEquals(System.getProperty("spring.version"), TransactionTemplate.class.getPackage().getImplementationVersion());
    }

    @Test
    void aCheckedExceptionDoesNotCommitAReceipt() {
        Callable<?> receiveAndFail = () -> {
            new Inbox("billing").receive(pool, new Event("e-1", new byte[] {1}));
            throw new IOException("declined");
        };

        var error = assertThrows(DataAccessException.class, () -> service.joined(receiveAndFail));
        assertTrue(error.getMessage().contains("rollbackFor"), error.getMessage());
        assertEquals(0, database.jdbc.queryForList("TABLE countersign.inbox_receipt").size());

        assertThrows(IOException.class, () -> service.committingFailures(receiveAndFail));
        assertEquals(1, database.jdbc.queryForList("TABLE countersign.inbox_receipt").size());

        assertThrows(IOException.class, () -> service.joined(receiveAndFail)); // a duplicate has nothing to lose
    }
}
