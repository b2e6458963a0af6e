package shop;

import io.quarkus.hibernate.orm.panache.PanacheEntityBase;
import jakarta.persistence.Entity;
import jakarta.persistence.Id;
import jakarta.persistence.Table;
import java.util.UUID;

/** The effect of an event. Nothing but the inbox prevents a second one. */
@Entity
@Table(name = "shipments")
public class Shipment extends PanacheEntityBase {
    @Id
    public UUID id = UUID.randomUUID();
    public String event;
    public String customer;
}
