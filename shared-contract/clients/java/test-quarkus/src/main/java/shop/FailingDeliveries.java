package shop;

import countersign.Event;
import countersign.Inbox;
import countersign.JtaInbox;
import jakarta.inject.Inject;
import jakarta.transaction.Transactional;
import jakarta.ws.rs.POST;
import jakarta.ws.rs.Path;
import java.io.IOException;
import java.sql.SQLException;
import javax.sql.DataSource;

/** Deliveries that end with an exception, which QuarkusTest calls over HTTP. */
@Path("/deliveries")
public class FailingDeliveries {
    private static final Event EVENT = new Event("failing", new byte[] {1});
    private static final Inbox PLAIN = new Inbox("shipping");

    @Inject
    JtaInbox inbox;

    @Inject
    Shipments shipments;

    @Inject
    DataSource dataSource;

    @POST
    @Path("after-service")
    public void afterService() throws IOException {
        inbox.handle(EVENT, () -> {
            shipments.ship(EVENT.id(), "Ada");
            throw new IOException("declined");
        });
    }

    @POST
    @Path("in-transaction")
    @Transactional
    public void inTransaction() throws SQLException {
        try (var connection = dataSource.getConnection()) {
            PLAIN.handle(connection, EVENT, open -> shipments.ship(EVENT.id(), "Ada"));
        }
    }

    @POST
    @Path("with-rollback-on")
    @Transactional(rollbackOn = Exception.class)
    public void withRollbackOn() throws IOException, SQLException {
        receiveAndFail();
    }

    @POST
    @Path("without-rollback-on")
    @Transactional
    public void withoutRollbackOn() throws IOException, SQLException {
        receiveAndFail();
    }

    @POST
    @Path("in-new-transaction")
    @Transactional(Transactional.TxType.REQUIRES_NEW)
    public void inNewTransaction() throws IOException, SQLException {
        receiveAndFail();
    }

    @POST
    @Path("with-dont-rollback-on")
    @Transactional(dontRollbackOn = IOException.class)
    public void withDontRollbackOn() throws IOException, SQLException {
        receiveAndFail();
    }

    /** The receipt is older than the service's exception, which is caught. The last exception concerns no receipt. */
    @POST
    @Path("after-caught-exception")
    public void afterCaughtException() throws IOException, SQLException {
        receiveAndCatch();
        decline();
    }

    @Transactional
    void receiveAndCatch() throws SQLException {
        try (var connection = dataSource.getConnection()) {
            PLAIN.receive(connection, EVENT);
            decline();
        } catch (IOException expected) {
            // The event has no effect.
        }
    }

    @Transactional
    void decline() throws IOException {
        throw new IOException("declined");
    }

    @POST
    @Path("beside-service")
    public void besideService() throws IOException, SQLException {
        try (var connection = dataSource.getConnection()) {
            PLAIN.handle(connection, EVENT, open -> {
                shipments.ship(EVENT.id(), "Ada");
                throw new IOException("declined");
            });
        }
    }

    private void receiveAndFail() throws IOException, SQLException {
        try (var connection = dataSource.getConnection()) {
            PLAIN.receive(connection, EVENT);
        }
        throw new IOException("declined");
    }
}
