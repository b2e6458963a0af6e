package shop;

import io.quarkus.hibernate.orm.panache.PanacheEntityBase;
import jakarta.persistence.Entity;
import jakarta.persistence.Id;
import jakarta.persistence.Table;

/** An order. */
@Entity
@Table(name = "orders")
public class Purchase extends PanacheEntityBase {
    @Id
    public String id;
    public int total;
}
