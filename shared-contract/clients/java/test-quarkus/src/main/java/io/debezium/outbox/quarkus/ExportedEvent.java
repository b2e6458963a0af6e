package io.debezium.outbox.quarkus;

import java.time.Instant;

/** The required methods of Debezium's interface of this name, which an application keeps when it removes the extension. */
public interface ExportedEvent<I, P> {
    String getType();

    String getAggregateType();

    I getAggregateId();

    P getPayload();

    Instant getTimestamp();
}
