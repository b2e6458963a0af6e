package countersign;

import static org.junit.jupiter.api.Assertions.assertEquals;

import com.arjuna.ats.arjuna.common.arjPropertyManager;
import com.arjuna.ats.jta.common.jtaPropertyManager;
import countersign.Shop.Order;
import io.agroal.api.AgroalDataSource;
import io.agroal.api.configuration.supplier.AgroalDataSourceConfigurationSupplier;
import io.agroal.api.exceptionsorter.PostgreSQLExceptionSorter;
import io.agroal.narayana.NarayanaTransactionIntegration;
import jakarta.persistence.EntityManager;
import jakarta.transaction.Status;
import jakarta.transaction.Synchronization;
import jakarta.transaction.TransactionManager;
import jakarta.transaction.TransactionSynchronizationRegistry;
import java.io.IOException;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.Map;
import java.util.UUID;
import org.hibernate.SessionFactory;
import org.hibernate.cfg.Configuration;

/** Narayana, Agroal and Hibernate on a test database, combined as in Quarkus. */
final class Narayana implements AutoCloseable {
    static {
        // The defaults open a port, and write to the working directory.
        arjPropertyManager.getCoordinatorEnvironmentBean().setTransactionStatusManagerEnable(false);
        System.setProperty("ObjectStoreEnvironmentBean.objectStoreDir", "clients/java/target/narayana");
    }

    final TransactionManager manager = jtaPropertyManager.getJTAEnvironmentBean().getTransactionManager();
    final TransactionSynchronizationRegistry registry =
            jtaPropertyManager.getJTAEnvironmentBean().getTransactionSynchronizationRegistry();
    final AgroalDataSource pool;
    final EntityManager entityManager;
    final JtaOutbox outbox;
    final JtaInbox inbox;
    private final SessionFactory sessions;

    Narayana(Database database) throws IOException, SQLException {
        pool = AgroalDataSource.from(new AgroalDataSourceConfigurationSupplier().metricsEnabled()
                .connectionPoolConfiguration(settings -> settings.maxSize(5)
                        .acquisitionTimeout(Duration.ofMinutes(1))
                        .exceptionSorter(new PostgreSQLExceptionSorter())
                        .transactionIntegration(new NarayanaTransactionIntegration(manager, registry))
                        .connectionFactoryConfiguration(factory -> factory.jdbcUrl(database.url()))));

        var hibernate = new Configuration().addAnnotatedClass(Order.class);
        hibernate.getProperties().putAll(Map.of(
                "hibernate.connection.datasource", pool,
                "hibernate.transaction.coordinator_class", "jta",
                "hibernate.current_session_context_class", "jta"));
        sessions = hibernate.buildSessionFactory();
        entityManager = transactionScoped(sessions);

        outbox = new JtaOutbox(new Outbox(database.contracts), manager, pool, entityManager);
        inbox = new JtaInbox(new Inbox("billing"), manager, pool, entityManager);
    }

    private static EntityManager transactionScoped(SessionFactory sessions) {
        Class<?>[] interfaces = {EntityManager.class};
        return (EntityManager) Proxy.newProxyInstance(Narayana.class.getClassLoader(), interfaces, (proxy, method, arguments) -> {
            try {
                return method.invoke(sessions.getCurrentSession(), arguments);
            } catch (InvocationTargetException error) {
                throw error.getCause();
            }
        });
    }

    static Synchronization beforeCompletion(Runnable callback) {
        return new Synchronization() {
            @Override
            public void beforeCompletion() {
                callback.run();
            }

            @Override
            public void afterCompletion(int status) {}
        };
    }

    /** Runs in a transaction of the application's own. */
    void transaction(JtaInbox.Handler<Exception> work) throws Exception {
        manager.begin();
        try {
            work.apply();
        } catch (Throwable error) {
            manager.rollback();
            throw error;
        }
        manager.commit();
    }

    void withConnection(Inbox.Handler<Exception> work) {
        try (Connection connection = pool.getConnection()) {
            work.apply(connection);
        } catch (RuntimeException error) {
            throw error;
        } catch (Exception error) {
            throw new RuntimeException(error);
        }
    }

    Order persist(int total) {
        var order = new Order(UUID.randomUUID().toString(), total);
        entityManager.persist(order);
        return order;
    }

    void assertIdle() throws Exception {
        assertEquals(Status.STATUS_NO_TRANSACTION, manager.getStatus());
        Database.waitUntil(() -> pool.getMetrics().activeCount() == 0);
    }

    @Override
    public void close() {
        sessions.close();
        pool.close();
    }
}
