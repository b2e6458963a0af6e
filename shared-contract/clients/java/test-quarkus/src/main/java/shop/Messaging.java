package shop;

import countersign.Inbox;
import countersign.JtaInbox;
import countersign.JtaOutbox;
import countersign.Outbox;
import jakarta.enterprise.inject.Produces;
import jakarta.inject.Singleton;
import jakarta.persistence.EntityManager;
import jakarta.transaction.TransactionManager;
import java.io.IOException;
import java.nio.file.Path;
import javax.sql.DataSource;

/** Declares the outbox and the inbox as beans. */
@Singleton
class Messaging {
    @Produces
    @Singleton
    JtaOutbox outbox(TransactionManager manager, DataSource dataSource, EntityManager entityManager) throws IOException {
        return new JtaOutbox(new Outbox(Path.of("messaging/contracts")), manager, dataSource, entityManager);
    }

    @Produces
    @Singleton
    JtaInbox inbox(TransactionManager manager, DataSource dataSource, EntityManager entityManager) {
        return new JtaInbox(new Inbox("shipping"), manager, dataSource, entityManager);
    }
}
