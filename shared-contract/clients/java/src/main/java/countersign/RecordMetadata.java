package countersign;

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.HashMap;
import java.util.Locale;
import java.util.Map;
import java.util.function.Function;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * The metadata that a subscription forwards with a record. The webhook's signature does not cover it. An absent value
 * is null.
 */
public final class RecordMetadata {
    private static final String HEADER = "countersign-header-";
    private static final Pattern ESCAPED_NAME = Pattern.compile("countersign-escaped-(header|ce)-(.+)");
    private static final Pattern ESCAPE = Pattern.compile("%(\\p{XDigit}{2})");

    private final Map<String, String> request;

    private RecordMetadata(Map<String, String> request) {
        this.request = request;
    }

    /** Reads the request's headers. Each value is a {@code String} or a {@code List} of them. */
    public static RecordMetadata fromWebhook(Map<String, ?> headers) {
        Map<String, String> request = RequestHeaders.byName(headers);

        // Proxies drop names with dots or underscores, so those also arrive escaped.
        Map.copyOf(request).forEach((name, value) -> {
            Matcher escaped = ESCAPED_NAME.matcher(name);
            if (escaped.matches()) {
                request.put("countersign-" + escaped.group(1) + "-" + text(escaped.group(2).replace('-', '%')), value);
            }
        });
        return new RecordMetadata(request);
    }

    /** The forwarded headers, by lower-case name. */
    public Map<String, byte[]> headers() {
        return withPrefix(HEADER, RecordMetadata::bytes);
    }

    /** A forwarded header as UTF-8 text. The name's case does not matter. */
    public String header(String name) {
        return text(request.get(HEADER + name.toLowerCase(Locale.ROOT)));
    }

    /** A CloudEvent's attributes and listed extensions. */
    public Map<String, String> cloudEvent() {
        return withPrefix("countersign-ce-", RecordMetadata::text);
    }

    /** The schema's type name, such as an Avro record's full name. */
    public String schemaType() {
        return text(request.get("countersign-schema-type"));
    }

    /** The W3C Trace Context header of this name. */
    public String traceparent() {
        return request.get("traceparent");
    }

    /** The W3C Trace Context header of this name. */
    public String tracestate() {
        return request.get("tracestate");
    }

    /** The number of values that exceeded the request's size limit. */
    public int omitted() {
        String count = request.getOrDefault("countersign-omitted-headers", "");
        return count.matches("[0-9]{1,9}") ? Integer.parseInt(count) : 0;
    }

    private <T> Map<String, T> withPrefix(String prefix, Function<String, T> decode) {
        Map<String, T> found = new HashMap<>();
        request.forEach((name, value) -> {
            if (name.startsWith(prefix)) {
                found.put(name.substring(prefix.length()), decode.apply(value));
            }
        });
        return found;
    }

    private static String text(String encoded) {
        return encoded == null ? null : new String(bytes(encoded), UTF_8);
    }

    /** {@code URLDecoder} would turn a plus into a space. */
    private static byte[] bytes(String encoded) {
        return ESCAPE.matcher(encoded)
                .replaceAll(hex -> Matcher.quoteReplacement(Character.toString(Integer.parseInt(hex.group(1), 16))))
                .getBytes(ISO_8859_1);
    }
}
