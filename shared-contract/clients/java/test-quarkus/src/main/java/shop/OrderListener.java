package shop;

import static java.nio.charset.StandardCharsets.UTF_8;

import countersign.EventType;
import countersign.Handlers;
import countersign.Inbox;
import countersign.JtaInbox;
import countersign.KafkaEvents;
import io.quarkus.logging.Log;
import io.quarkus.runtime.Startup;
import io.smallrye.reactive.messaging.MutinyEmitter;
import io.smallrye.reactive.messaging.annotations.Blocking;
import jakarta.annotation.PostConstruct;
import jakarta.enterprise.context.ApplicationScoped;
import jakarta.inject.Inject;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.eclipse.microprofile.reactive.messaging.Channel;
import org.eclipse.microprofile.reactive.messaging.Incoming;

/** The guide's recipe for SmallRye Reactive Messaging. */
@ApplicationScoped
@Startup
class OrderListener {
    @Inject
    JtaInbox inbox;

    @Inject
    Shipments shipments;

    private final int parentWaitSeconds = 3;

    record Placed(String customer, String total) {}

    static final EventType<Placed> ORDER_PLACED = new EventType<>("shop.order.placed", Placed.class, 1);

    final Handlers handlers = new Handlers().on(ORDER_PLACED, (connection, event) ->
            shipments.ship(event.id(), event.payload().customer()));

    @Channel("dead-letters")
    MutinyEmitter<ProducerRecord<byte[], byte[]>> deadLetters;

    private void process(ConsumerRecord<byte[], byte[]> record, String source, boolean parentMayArrive) {
        try {
            inbox.handle(KafkaEvents.received(record), handlers);
        } catch (Exception error) {
            if (!Inbox.isPermanentFailure(error) || parentMayArrive && "23503".equals(Inbox.sqlState(error))) {
                throw error;
            }

            String reason = error.getClass().getSimpleName();
            var letter = new ProducerRecord<>(record.topic() + "-dlt", record.key(), record.value());
            record.headers().forEach(letter.headers()::add);
            letter.headers().add("dead-letter-source", source.getBytes(UTF_8)).add("dead-letter-reason", reason.getBytes(UTF_8));
            deadLetters.sendAndAwait(letter);
            Log.warnf("dead-lettered %s: %s", source, reason);
        }
    }

    @PostConstruct
    void check() {
        inbox.checkHandlers(handlers);
    }

    @Incoming("orders")
    @Blocking
    void onRecord(ConsumerRecord<byte[], byte[]> record) throws InterruptedException {
        String source = record.topic() + "/" + record.partition() + "/" + record.offset();
        int violations = 0;
        while (true) {
            try {
                process(record, source, violations < parentWaitSeconds);
                return;
            } catch (Exception error) {
                violations += "23503".equals(Inbox.sqlState(error)) ? 1 : 0;
                Log.warnf("will retry %s: %s", source, error);
                Thread.sleep(1000);
            }
        }
    }
}
