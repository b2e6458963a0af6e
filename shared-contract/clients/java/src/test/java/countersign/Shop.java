package countersign;

import jakarta.persistence.Entity;
import jakarta.persistence.Id;
import jakarta.persistence.PostUpdate;
import jakarta.persistence.Table;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.concurrent.Callable;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.annotation.Transactional;

/** The application under test, a Spring bean. */
@EnableTransactionManagement(proxyTargetClass = true)
class Shop {
    record Placed(int total) {}

    @Entity(name = "PurchaseOrder")
    @Table(name = "orders")
    static class Order {
        @Id
        String id;
        int total;
        transient Runnable afterUpdate = () -> {};

        Order() {}

        Order(String id, int total) {
            this.id = id;
            this.total = total;
        }

        @PostUpdate
        void updated() {
            afterUpdate.run();
        }
    }

    private final Outbox outbox;

    Shop(Outbox outbox) {
        this.outbox = outbox;
    }

    public void placeWithJdbc(Connection connection, String id, int total) throws SQLException {
        connection.setAutoCommit(false);
        try (var insert = connection.prepareStatement("INSERT INTO orders VALUES (?, ?)")) {
            insert.setString(1, id);
            insert.setInt(2, total);
            insert.executeUpdate();
        }
        outbox.append(connection, "shop.order.placed", id, new Placed(total));
        connection.commit();
    }

    /** Spring's default rules apply: a checked exception commits. */
    @Transactional
    public <T> T transactional(Callable<T> work) throws Exception {
        return work.call();
    }
}
