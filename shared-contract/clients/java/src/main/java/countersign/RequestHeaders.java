package countersign;

import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;

/** Reads the headers of a webhook request, which a worker's request also has. */
final class RequestHeaders {
    private RequestHeaders() {}

    /** Each header's first value, by lower-case name. A given value is a {@code String} or a {@code List} of them. */
    static Map<String, String> byName(Map<String, ?> headers) {
        Map<String, String> named = new HashMap<>();
        headers.forEach((name, values) -> {
            Object first = values instanceof List<?> list && !list.isEmpty() ? list.getFirst() : values;
            if (first instanceof String value) {
                named.put(name.toLowerCase(Locale.ROOT), value);
            }
        });
        return named;
    }

    /** Parses the JSON object in which the database has them. */
    static Map<String, String> fromJson(String json) {
        Map<String, String> headers = new HashMap<>();
        Json.MAPPER.readTree(json).forEachEntry((name, value) -> headers.put(name, value.asString()));
        return headers;
    }

    /** Null unless the value is a positive number of at most so many digits. */
    static Long positive(String value, int digits) {
        return value != null && value.length() <= digits && value.matches("0*[1-9][0-9]*") ? Long.valueOf(value) : null;
    }
}
