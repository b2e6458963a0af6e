package shop;

import countersign.Event;
import jakarta.inject.Singleton;
import jakarta.transaction.Transactional;

/** A service that knows nothing of the inbox's transaction. */
@Singleton
class Shipments {
    @Transactional
    void ship(Event event) {
        var shipment = new Shipment();
        shipment.event = event.id();
        shipment.persist();
    }
}
