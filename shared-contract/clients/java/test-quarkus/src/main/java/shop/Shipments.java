package shop;

import jakarta.inject.Singleton;
import jakarta.transaction.Transactional;

/** A service that knows nothing of the inbox's transaction. */
@Singleton
class Shipments {
    @Transactional
    void ship(String eventId, String customer) {
        var shipment = new Shipment();
        shipment.event = eventId;
        shipment.customer = customer;
        shipment.persist();
    }
}
