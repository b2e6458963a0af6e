package countersign;

import static countersign.Handlers.outsideTransaction;
import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertLinesMatch;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.standardwebhooks.Webhook;
import countersign.HandlerTransactionException.Reason;
import java.io.IOException;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.logging.Logger;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import tools.jackson.databind.JsonNode;

/** {@code handleWebhook}, and through it a handler outside a transaction on each kind of inbox. */
class WebhookTest {
    private static final String PLACED = "shop.order.placed";
    private static final String SECRET = "whsec_" + "A".repeat(32);
    private static final String OTHER_SECRET = "B".repeat(32);
    private static final String RECEIPTS = "SELECT event_id FROM countersign.inbox_receipt";
    private static final Inbox INBOX = new Inbox("billing");
    private static final Logger LOGGER = Logger.getLogger("countersign");

    private static Database database;
    private static Narayana narayana;

    private final List<String> log = new ArrayList<>();
    private final TestWebhook request = new TestWebhook(PLACED, "é", "{}").eventId("e");
    private String kind = "jdbc";

    @BeforeAll
    static void start(@TempDir Path directory) throws Exception {
        database = Database.withContract(directory);
        narayana = new Narayana(database);
    }

    @BeforeEach
    void captureLog() {
        LOGGER.setFilter(record -> !log.add(record.getMessage()));
    }

    @AfterEach
    void reset() {
        LOGGER.setFilter(null);
        database.empty();
    }

    @AfterAll
    static void stop() {
        narayana.close();
        database.close();
    }

    private WebhookResponse post(String secret, Map<String, ?> headers, byte[] body, Handlers.Handler<JsonNode> handler) {
        Handlers handlers = new Handlers().on(PLACED, handler);
        return switch (kind) {
            case "spring" -> new SpringInbox(INBOX, new JdbcTransactionManager(database.pool)).handleWebhook(secret, headers, body, handlers);
            case "jta" -> narayana.inbox.handleWebhook(secret, headers, body, handlers);
            default -> INBOX.handleWebhook(secret, headers, body, database.pool, handlers);
        };
    }

    /** Returns the status and the text. */
    private String post(Map<String, String> moreHeaders, Handlers.Handler<JsonNode> handler) {
        Map<String, Object> headers = new HashMap<>(request.headers(SECRET));
        headers.putAll(moreHeaders);
        WebhookResponse response = post(SECRET, headers, request.body(), handler);
        return response.status() + " " + response.text();
    }

    private static List<String> column(String query) {
        return database.jdbc.queryForList(query, String.class);
    }

    @ParameterizedTest
    @ValueSource(strings = {"jdbc", "spring", "jta"})
    void appliesAnEventOnceWithTheAttemptAndTheTraceOfItsHeaders(String chosen) {
        kind = chosen;
        List<Object> seen = new ArrayList<>();
        for (int delivery = 0; delivery < 2; delivery++) {
            assertEquals("200 ok", post(Map.of("Countersign-Attempt", "3", "Traceparent", "parent", "tracestate", "a=1"),
                    (_, event) -> seen.addAll(List.of(event.attempt(), event.received().traceparent(), event.received().tracestate()))));
        }
        assertEquals(List.of(3, "parent", "a=1"), seen);
        assertEquals(List.of(), log);
    }

    @ParameterizedTest
    @ValueSource(strings = {"jdbc", "spring", "jta"})
    void storesTheReceiptAfterAHandlerOutsideATransactionAndRefusesAnEventBeforeIt(String chosen) {
        kind = chosen;
        List<List<String>> seen = new ArrayList<>();
        Handlers.Handler<JsonNode> handler = outsideTransaction(_ -> {
            assertEquals(0, database.pool.getHikariPoolMXBean().getActiveConnections() + narayana.pool.getMetrics().activeCount());
            seen.add(column(RECEIPTS));
            if (seen.size() == 1) {
                throw new IOException("hunter2");
            }
        });

        assertEquals(List.of("500 java.io.IOException", "200 ok", "200 ok"), Stream.generate(() -> post(Map.of(), handler)).limit(3).toList());
        request.sequence(2);
        assertTrue(post(Map.of(), handler).matches("422 .*IdentityCollision.*"));

        request.eventId("old");
        database.jdbc.execute("INSERT INTO countersign.inbox_receipt_horizon VALUES ('billing', now())");
        assertTrue(post(Map.of("countersign-record-time", "1"), handler).matches("422 .*TooOld.*countersign inbox retry.*"));
        assertEquals(List.of(List.of(), List.of()), seen);
        assertEquals(List.of("e"), column(RECEIPTS));
    }

    @Test
    void receiveRefusesAHandlerOutsideATransaction() throws Exception {
        try (Connection connection = database.pool.getConnection()) {
            connection.setAutoCommit(false);
            Handlers handlers = new Handlers().on(PLACED, outsideTransaction(_ -> { throw new AssertionError(); }));
            var error = assertThrows(HandlerTransactionException.class, () -> INBOX.receive(connection, ReceivedEvent.fromWebhook(request.body()), handlers));
            assertEquals(Reason.ALREADY_IN_TRANSACTION, error.reason());
        }
    }

    @Test
    void anUnreadableRecordTimeCountsAsAbsent() {
        database.jdbc.execute("INSERT INTO countersign.inbox_receipt_horizon VALUES ('billing', now() - interval '60 days')");
        for (String time : List.of(String.valueOf(System.currentTimeMillis()), "", "yesterday", "-1", "9".repeat(30))) {
            request.eventId("e-" + time);
            assertEquals("200 ok", post(Map.of("countersign-record-time", time), (_, _) -> { }));
        }
    }

    private Map<String, String> signedAt(int seconds) throws Exception {
        long time = Instant.now().getEpochSecond() + seconds;
        String signature = "v1a,other v1,short " + new Webhook(SECRET).sign("e", time, new String(request.body(), UTF_8));
        return Map.of("Webhook-Id", "e", "Webhook-Timestamp", String.valueOf(time), "Webhook-Signature", signature);
    }

    @Test
    void acceptsOnlyARecentSignatureByAnyLineOfTheSecret() throws Exception {
        for (Map<String, ?> headers : List.of(request.headers(OTHER_SECRET), signedAt(-400), signedAt(400), Map.<String, String>of())) {
            WebhookResponse response = post(SECRET, headers, request.body(), (_, _) -> { });
            assertEquals(401, response.status());
            assertEquals("the inbox of billing refused a request: " + response.text(), log.removeLast());
        }
        assertEquals(401, post(SECRET, signedAt(0), new byte[1], (_, _) -> { }).status());
        assertEquals(List.of(), column(RECEIPTS));

        assertEquals(200, post(OTHER_SECRET + "\r\n" + SECRET + "\n", signedAt(-200), request.body(), (_, _) -> { }).status());
        for (String secret : Arrays.asList("hunter2", "", SECRET + "\nhunter2", null)) {
            assertThrows(IllegalArgumentException.class, () -> post(secret, Map.of(), request.body(), (_, _) -> { }));
        }
    }

    @Test
    void answersEachFailureWithItsStatusAndQuotesOnlyTheLibrarysMessagesAndAReason() throws Exception {
        var outbox = new Outbox(database.contracts);
        List<Handlers.Handler<JsonNode>> handlers = List.of(
                (_, _) -> { throw new IllegalStateException("hunter2", new Reject("bounced")); },
                (_, _) -> { throw new RetryLater(Duration.ofSeconds(5), new SQLException("hunter2", "23505")); },
                (_, _) -> { throw new IllegalStateException("hunter2", new IOException("hunter2")); },
                (connection, _) -> Transactions.query(connection, "SELECT 'hunter2'::integer"),
                (connection, _) -> outbox.append(connection, "no.such", "a", Map.of("secret", "hunter2")));

        assertLinesMatch(List.of(
                "422 Reject: bounced",
                "503 RetryLater: .* 5 seconds",
                "500 java.lang.IllegalStateException, from java.io.IOException",
                "422 org.postgresql.util.PSQLException, SQLSTATE 22P02",
                "500 countersign.Refused: no.such is refused: .*contracts add.*"),
                handlers.stream().map(handler -> post(Map.of("countersign-attempt", "2"), handler)).toList());

        assertEquals(handlers.size() - 1, log.size());
        assertLinesMatch(List.of(
                "the inbox of billing rejected event e (shop.order.placed, attempt 2): java.lang.IllegalStateException, from countersign.Reject",
                "\tat countersign.WebhookTest.*"), log.getFirst().lines().toList());
        assertFalse(log.toString().matches("(?s).*(hunter2|bounced|at org.postgresql).*"), log.toString());
    }
}
