package shop;

import countersign.EventType;
import countersign.Handlers;
import countersign.Inbox;
import countersign.Outbox;
import countersign.ReceivedEvent;
import countersign.TypedEvent;
import io.micronaut.context.event.StartupEvent;
import io.micronaut.data.annotation.Id;
import io.micronaut.data.annotation.MappedEntity;
import io.micronaut.data.connection.annotation.Connectable;
import io.micronaut.data.jdbc.annotation.JdbcRepository;
import io.micronaut.data.model.query.builder.sql.Dialect;
import io.micronaut.data.repository.CrudRepository;
import io.micronaut.runtime.event.annotation.EventListener;
import jakarta.inject.Singleton;
import jakarta.transaction.Transactional;
import java.math.BigDecimal;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;

@Singleton
class Shop {
    record Line(String sku, int quantity) {}

    record Placed(String customer, String total, List<Line> lines) {}

    @MappedEntity("orders")
    record Order(@Id String id, BigDecimal total) {}

    @JdbcRepository(dialect = Dialect.POSTGRES)
    interface Orders extends CrudRepository<Order, String> {}

    private final Connection connection;
    private final Outbox outbox;
    private final Inbox inbox;
    private final Orders orders;
    private final Billing billing;

    Shop(Connection connection, Outbox outbox, Inbox inbox, Orders orders, Billing billing) {
        this.connection = connection;
        this.outbox = outbox;
        this.inbox = inbox;
        this.orders = orders;
        this.billing = billing;
    }

    @Transactional
    public void place(String id, Placed placed) throws SQLException {
        orders.save(new Order(id, new BigDecimal(placed.total())));
        outbox.append(connection, "shop.order.placed", id, placed);
    }

    static final EventType<Placed> ORDER_PLACED = new EventType<>("shop.order.placed", Placed.class);

    private final Handlers handlers = new Handlers().on(ORDER_PLACED, this::onOrderPlaced);

    @EventListener
    @Connectable
    public void check(StartupEvent start) {
        inbox.checkHandlers(connection, handlers, outbox);
    }

    @Transactional
    public void apply(ReceivedEvent event) throws SQLException {
        inbox.receive(connection, event, handlers);
    }

    private void onOrderPlaced(Connection transaction, TypedEvent<Placed> event) throws SQLException {
        billing.bill(event);
        ship(transaction, event);
    }

    /** Uses plain JDBC, so that its failure is a checked exception. */
    private void ship(Connection transaction, TypedEvent<Placed> event) throws SQLException {
        try (var insert = transaction.prepareStatement("INSERT INTO shipments (event) VALUES (?)")) {
            insert.setString(1, event.id());
            insert.executeUpdate();
        }

        // Unlike an SQL error, this leaves a transaction that could still commit.
        if ("declined".equals(event.payload().customer())) {
            throw new SQLException("the shipment was declined");
        }
    }
}
