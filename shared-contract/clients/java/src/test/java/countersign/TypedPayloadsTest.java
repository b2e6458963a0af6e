package countersign;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.fasterxml.jackson.annotation.JsonSubTypes;
import com.fasterxml.jackson.annotation.JsonTypeInfo;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.SQLException;
import java.time.Instant;
import java.time.OffsetDateTime;
import java.time.ZoneOffset;
import java.time.ZonedDateTime;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.OptionalLong;
import java.util.TimeZone;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.json.JsonMapper;

/** The values that a typed handler gets, with the default mapper and with the application's. */
class TypedPayloadsTest {
    record Whole(long value) {}

    record Floating(double value) {}

    record Decimal(BigDecimal value) {}

    record Any(Object value) {}

    record Time(OffsetDateTime value) {}

    record Union(Transfer value) {}

    record Nullable(String value) {}

    @JsonTypeInfo(use = JsonTypeInfo.Id.NAME, property = "kind")
    @JsonSubTypes({@JsonSubTypes.Type(value = Charge.class, name = "charge"), @JsonSubTypes.Type(value = Refund.class, name = "refund")})
    sealed interface Transfer {}

    record Charge(int cents) implements Transfer {}

    record Refund(int cents) implements Transfer {}

    static Stream<Handlers> emptySets() {
        return Stream.of(new Handlers(), new Handlers(new JsonMapper()));
    }

    private static <T> T handled(Handlers empty, Class<T> model, String payload) throws SQLException {
        List<T> payloads = new ArrayList<>();
        empty.on(new EventType<>("a.b", model), (connection, event) -> payloads.add(event.payload()))
                .apply(null, ReceivedEvent.fromWebhook(new TestWebhook("a.b", "a", payload).body()));
        return payloads.getFirst();
    }

    private static String read(Handlers empty, String model, String payload) throws SQLException {
        return switch (model) {
            case "integer" -> String.valueOf(handled(empty, Whole.class, payload).value);
            case "double" -> String.valueOf(handled(empty, Floating.class, payload).value);
            case "decimal" -> handled(empty, Decimal.class, payload).value.toPlainString();
            case "any" -> Json.MAPPER.writeValueAsString(handled(empty, Any.class, payload).value);
            case "optional" -> Objects.requireNonNullElse(handled(empty, Nullable.class, payload).value, "none");
            case "time" -> {
                OffsetDateTime time = handled(empty, Time.class, payload).value;
                yield time.toInstant().toEpochMilli() + " " + time.getOffset().getTotalSeconds() / 60;
            }
            case "union" -> switch (handled(empty, Union.class, payload).value) {
                case Charge(int cents) -> "charge " + cents;
                case Refund(int cents) -> "refund " + cents;
            };
            default -> throw new AssertionError("no model for " + model);
        };
    }

    @ParameterizedTest
    @MethodSource("emptySets")
    void readsTheSharedPayloads(Handlers empty) throws Exception {
        JsonNode cases = Json.parse(Files.readString(Path.of("golden/typed-payloads.json")));
        assertFalse(cases.isEmpty());

        List<String> wrong = new ArrayList<>();
        for (JsonNode one : cases) {
            String model = one.get("model").asString();
            String expected = one.get("reads").stringValue(null);
            if (model.equals("double") && expected != null) {
                expected = Double.valueOf(expected).toString();
            }

            String actual;
            try {
                actual = read(empty, model, one.get("payload").asString());
            } catch (InboxException.InvalidPayload _) {
                actual = null;
            }
            if (!Objects.equals(expected, actual)) {
                wrong.add(model + ", " + one.get("name").asString() + ": " + actual);
            }
        }
        assertEquals(List.of(), wrong);
    }

    record Numbers(int[] array, List<Short> list, Map<String, Long> map, BigInteger large, OptionalLong optional, AtomicInteger atomic,
            Byte small, Transfer transfer, BigDecimal exact, Object any) {}

    @ParameterizedTest
    @MethodSource("emptySets")
    void everyIntegerTypeReadsAWholeNumberAndNoFraction(Handlers empty) throws Exception {
        Numbers read = handled(empty, Numbers.class, """
                {"array": [1.0, 2, 3e0], "list": [2.0], "map": {"a": 1152921504606846977.0}, "large": 1e20, "optional": 4.0,
                 "atomic": 5.0, "small": -0.0, "transfer": {"cents": 6.0, "kind": "refund"}, "exact": 3.0, "any": 3.0}""");

        assertArrayEquals(new int[] {1, 2, 3}, read.array);
        assertEquals("[[2], {a=1152921504606846977}, 100000000000000000000, OptionalLong[4], 5, 0, Refund[cents=6], 3.0, 3.0]", List.of(
                read.list, read.map, read.large, read.optional, read.atomic, read.small, read.transfer, read.exact, read.any).toString());
        for (String member : List.of("\"array\": [1.5]", "\"list\": [1e5]", "\"large\": 0.5", "\"large\": 1e999999999", "\"optional\": 1.5",
                "\"atomic\": 1.5", "\"transfer\": {\"cents\": 6.5, \"kind\": \"refund\"}", "\"map\": {\"a\": 1e19}")) {
            assertThrows(InboxException.InvalidPayload.class, () -> handled(empty, Numbers.class, "{" + member + "}"), member);
        }
    }

    record Times(ZonedDateTime zoned, Instant instant) {}

    @Test
    void aTimeKeepsItsOffsetUnlessTheMapperNamesAZone() throws Exception {
        String payload = "{\"zoned\": \"2026-07-28T14:10:30+09:00\", \"instant\": \"2026-07-28t05:10:30z\"}";
        var inUtc = new Handlers(JsonMapper.builder().defaultTimeZone(TimeZone.getTimeZone("UTC")).build());

        Times times = handled(new Handlers(), Times.class, payload);
        assertEquals(times.instant.atZone(ZoneOffset.ofHours(9)), times.zoned);
        assertEquals(ZoneOffset.UTC, handled(inUtc, Times.class, payload).zoned.getOffset());
    }
}
