package countersign;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.stream.Collectors.toMap;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.opentelemetry.api.GlobalOpenTelemetry;
import io.opentelemetry.api.OpenTelemetry;
import io.opentelemetry.api.common.AttributeKey;
import io.opentelemetry.api.trace.Span;
import io.opentelemetry.api.trace.SpanContext;
import io.opentelemetry.api.trace.SpanKind;
import io.opentelemetry.api.trace.TraceFlags;
import io.opentelemetry.api.trace.TraceState;
import io.opentelemetry.context.Context;
import io.opentelemetry.sdk.trace.SdkTracerProvider;
import io.opentelemetry.sdk.trace.data.SpanData;
import io.opentelemetry.sdk.trace.data.StatusData;
import java.io.IOException;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.Callable;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.beans.factory.InitializingBean;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.opentelemetry.autoconfigure.OpenTelemetrySdkAutoConfiguration;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import tools.jackson.databind.JsonNode;

/** A handler's span, and the trace of the events that it causes. */
class TracingTest {
    private static final String PLACED = "shop.order.placed";
    private static final String TRACE = "0af7651916cd43dd8448eb211c80319c";
    private static final String PARENT = "00-" + TRACE + "-b7ad6b7169203331-01";
    private static final String OTHER = "00-" + "1".repeat(32) + "-" + "2".repeat(16) + "-01";
    private static final String SAME_TRACE = "00-" + TRACE + "-" + "3".repeat(16) + "-01";

    private static Database database;
    private static Outbox outbox;

    private final List<SpanData> spans = new ArrayList<>();

    @BeforeAll
    static void createDatabase(@TempDir Path directory) throws Exception {
        database = Database.withContract(directory);
        outbox = new Outbox(database.contracts);
    }

    @BeforeEach
    void register() {
        GlobalOpenTelemetry.resetForTest();
        new EndedSpans(spans::add).register();
    }

    @AfterEach
    void unregister() {
        GlobalOpenTelemetry.resetForTest();
    }

    @AfterAll
    static void dropDatabase() {
        database.close();
    }

    private static ReceivedEvent received(String traceparent) {
        var record = new ConsumerRecord<>("shop", 0, 0, "key", "{}");
        Map.of("id", UUID.randomUUID().toString(), "contract-id", PLACED, "aggregate-id", "a", "correlation-id", "c",
                "traceparent", traceparent, "tracestate", "a=1,b=2").forEach((name, value) -> record.headers().add(name, value.getBytes(UTF_8)));
        return KafkaEvents.received(record);
    }

    private static boolean handle(ReceivedEvent event, Handlers.Handler<JsonNode> handler) throws SQLException {
        try (Connection connection = database.pool.getConnection()) {
            return new Inbox("billing").handle(connection, event, new Handlers().on(PLACED, handler));
        }
    }

    private static <T> T within(String traceparent, Callable<T> work) throws Exception {
        String[] fields = traceparent.split("-");
        var span = Span.wrap(SpanContext.create(fields[1], fields[2], TraceFlags.getSampled(), TraceState.getDefault()));
        return Context.root().with(span).wrap(work).call();
    }

    /** The trace context that an append stores. */
    private static String stored(Outbox options) throws SQLException {
        try (Connection connection = database.pool.getConnection()) {
            connection.setAutoCommit(false);
            return Transactions.query(connection, "SELECT concat(traceparent, ' ', tracestate) FROM countersign.outbox_event WHERE event_id = ?",
                    options.append(connection, PLACED, "a", "{}"));
        }
    }

    @Test
    void aHandlerRunsInAConsumerSpanThatItsAppendsContinue() throws Exception {
        ReceivedEvent event = received(PARENT);
        List<String> appended = new ArrayList<>();
        for (int delivery = 0; delivery < 2; delivery++) {
            within(OTHER, () -> handle(event, (_, typed) -> appended.add(stored(outbox.causedBy(typed)))));
        }

        assertEquals(1, spans.size());
        SpanData span = spans.getFirst();
        assertEquals(List.of("process billing", SpanKind.CONSUMER, "b7ad6b7169203331", StatusData.unset()),
                List.of(span.getName(), span.getKind(), span.getParentSpanId(), span.getStatus()));
        assertEquals(Map.of("messaging.system", "countersign", "messaging.operation.type", "process", "messaging.operation.name", "process",
                        "messaging.destination.subscription.name", "billing", "messaging.message.id", event.event().id(),
                        "messaging.message.conversation_id", "c"),
                span.getAttributes().asMap().entrySet().stream().collect(toMap(one -> one.getKey().getKey(), Map.Entry::getValue)));
        assertEquals(List.of("00-" + TRACE + "-" + span.getSpanId() + "-" + span.getSpanContext().getTraceFlags().asHex() + " a=1,b=2"), appended);
    }

    @Test
    void theActiveSpanIsTheParentIfItIsInTheEventsTraceOrTheEventHasNone() throws Exception {
        for (String traceparent : List.of(PARENT, "invalid")) {
            within(SAME_TRACE, () -> handle(received(traceparent), Handlers.outsideTransaction(_ -> { })));
        }
        assertEquals(List.of("3".repeat(16), "3".repeat(16)), spans.stream().map(SpanData::getParentSpanId).toList());
    }

    @Test
    void aSpanHasAFailuresTypeButNotItsMessageAndRetryLaterIsNoFailure() {
        for (Exception error : List.of(new IOException("hunter2"), new RetryLater(Duration.ofSeconds(1)))) {
            assertThrows(RuntimeException.class, () -> handle(received(PARENT), Handlers.outsideTransaction(_ -> { throw error; })));
        }

        assertEquals(List.of("java.io.IOException ERROR", "null UNSET"), spans.stream()
                .map(span -> span.getAttributes().get(AttributeKey.stringKey("error.type")) + " " + span.getStatus().getStatusCode()).toList());
        assertFalse(spans.toString().contains("hunter2"));
    }

    @Test
    void causedByYieldsToAnExplicitParentAndToAnActiveSpanInTheEventsTrace() throws Exception {
        Outbox caused = outbox.causedBy(received(PARENT));
        assertEquals(PARENT + " a=1,b=2", stored(caused));
        assertEquals(PARENT + " a=1,b=2", within(OTHER, () -> stored(caused)));
        assertEquals(SAME_TRACE + " ", within(SAME_TRACE, () -> stored(caused)));
        assertEquals(OTHER + " ", within(OTHER, () -> stored(outbox.causedBy(received("")))));
        assertEquals(OTHER + " ", stored(caused.traceparent(OTHER)));
    }

    @Test
    void tracingNeitherRegistersAnInstanceNorFailsAHandler() throws Exception {
        GlobalOpenTelemetry.resetForTest();
        assertTrue(handle(received(PARENT), (_, _) -> { }));

        new EndedSpans(span -> { throw new IllegalStateException(); }).register(); // it would throw if an instance were set
        assertTrue(handle(received(PARENT), (_, _) -> { }));
    }

    /** The guide's bean, beside the instance that Spring Boot builds from a tracer provider. */
    @ImportAutoConfiguration(OpenTelemetrySdkAutoConfiguration.class)
    static class Application {
        @Bean
        InitializingBean globalOpenTelemetry(OpenTelemetry openTelemetry) {
            return () -> {
                if (!GlobalOpenTelemetry.isSet()) { // a test suite can start several contexts
                    GlobalOpenTelemetry.set(openTelemetry);
                }
            };
        }
    }

    @Test
    @Tag("extended")
    void springBootsInstanceGetsTheSpansOnceItIsRegistered() throws Exception {
        GlobalOpenTelemetry.resetForTest();
        List<Integer> counts = new ArrayList<>();

        for (Class<?> source : List.of(OpenTelemetrySdkAutoConfiguration.class, Application.class, Application.class)) {
            try (var context = new AnnotationConfigApplicationContext()) {
                context.registerBean(SdkTracerProvider.class, () -> SdkTracerProvider.builder().addSpanProcessor(new EndedSpans(spans::add)).build());
                context.register(source);
                context.refresh();
                handle(received(PARENT), (_, _) -> { });
                counts.add(spans.size());
            }
        }
        assertEquals(List.of(0, 1), counts.subList(0, 2)); // the third context only has to start
    }
}
