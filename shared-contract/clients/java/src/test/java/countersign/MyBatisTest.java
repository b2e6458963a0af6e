package countersign;

import static org.junit.jupiter.api.Assertions.assertTrue;

import countersign.Shop.Placed;
import java.nio.file.Path;
import java.sql.Connection;
import java.util.List;
import java.util.concurrent.FutureTask;
import java.util.function.Consumer;
import org.apache.ibatis.annotations.Insert;
import org.apache.ibatis.mapping.Environment;
import org.apache.ibatis.session.Configuration;
import org.apache.ibatis.session.ExecutorType;
import org.apache.ibatis.session.SqlSession;
import org.apache.ibatis.session.SqlSessionFactory;
import org.apache.ibatis.session.SqlSessionFactoryBuilder;
import org.apache.ibatis.transaction.jdbc.JdbcTransactionFactory;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** The guide's advice for MyBatis's BATCH executor, and what happens without it. */
@Tag("extended")
class MyBatisTest {
    private static Database database;
    private static SqlSessionFactory sessions;

    private final Inbox inbox = new Inbox("billing");
    private final Event event = new Event("e-1", new byte[] {1});

    interface Orders {
        @Insert("INSERT INTO orders VALUES (#{param1}, #{param2}) ON CONFLICT (id) DO UPDATE SET total = excluded.total")
        void save(String id, int total);
    }

    @BeforeAll
    static void start(@TempDir Path directory) throws Exception {
        database = Database.withContract(directory);

        var configuration = new Configuration(new Environment("test", new JdbcTransactionFactory(), database.pool));
        configuration.addMapper(Orders.class);
        sessions = new SqlSessionFactoryBuilder().build(configuration);
    }

    @AfterEach
    void empty() {
        database.empty();
    }

    @AfterAll
    static void stop() {
        database.close();
    }

    @Test
    void aHandlerThatFlushesHasItsEffect() throws Exception {
        try (SqlSession session = sessions.openSession(ExecutorType.BATCH)) {
            inbox.handle(session.getConnection(), event, connection -> {
                session.getMapper(Orders.class).save("order-1", 42);
                session.flushStatements();
            });
        }

        database.assertCommitted(List.of(42), List.of());
    }

    @Test
    void aHandlerThatDoesNotFlushHasNone() throws Exception {
        try (SqlSession session = sessions.openSession(ExecutorType.BATCH)) {
            assertTrue(inbox.handle(session.getConnection(), event, open -> session.getMapper(Orders.class).save("a", 1)));
        }

        database.assertCommitted(List.of(), List.of());
    }

    @ParameterizedTest
    @ValueSource(booleans = {true, false})
    void theLastEventMatchesTheRowWhetherOrNotTheWritersFlush(boolean flushes) throws Exception {
        var second = new FutureTask<Void>(() -> {
            save(2, flushes, connection -> {});
            return null;
        });

        save(1, flushes, connection -> {
            new Thread(second).start();
            Database.awaitWaiter(connection, second);
        });
        second.get();

        database.assertCommitted(List.of(2), List.of(1, 2));
    }

    private static void save(int total, boolean flushes, Consumer<Connection> beforeCommit) throws Exception {
        try (SqlSession session = sessions.openSession(ExecutorType.BATCH)) {
            session.getMapper(Orders.class).save("a", total);
            if (flushes) {
                session.flushStatements();
            }
            new Outbox(database.contracts).append(session.getConnection(), "shop.order.placed", "a", new Placed(total));

            beforeCommit.accept(session.getConnection());
            session.commit();
        }
    }
}
