package shop;

import countersign.TypedEvent;
import io.micronaut.data.annotation.GeneratedValue;
import io.micronaut.data.annotation.Id;
import io.micronaut.data.annotation.MappedEntity;
import io.micronaut.data.jdbc.annotation.JdbcRepository;
import io.micronaut.data.model.query.builder.sql.Dialect;
import io.micronaut.data.repository.CrudRepository;
import jakarta.inject.Singleton;
import jakarta.transaction.Transactional;

/** A service that joins its caller's transaction. */
@Singleton
class Billing {
    @MappedEntity("bills")
    record Bill(@Id @GeneratedValue Integer id, String event) {}

    @JdbcRepository(dialect = Dialect.POSTGRES)
    interface Bills extends CrudRepository<Bill, Integer> {}

    private final Bills bills;

    Billing(Bills bills) {
        this.bills = bills;
    }

    @Transactional
    public void bill(TypedEvent<Shop.Placed> event) {
        bills.save(new Bill(null, event.id()));
    }
}
