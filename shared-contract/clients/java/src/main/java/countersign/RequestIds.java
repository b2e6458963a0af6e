package countersign;

import java.util.regex.Pattern;

/** Prepares correlation and causation ids. */
final class RequestIds {
    /** The characters that PostgreSQL cannot receive. */
    static final Pattern UNSENDABLE = Pattern.compile("[\\x00\\p{Cs}]");

    private static final Pattern VALID = Pattern.compile("[A-Za-z0-9][\\w.:-]{0,127}");

    private RequestIds() {}

    /** Replaces the characters that PostgreSQL cannot receive. The database then normalizes or rejects the id. */
    static String sendable(String id) {
        return id == null ? null : UNSENDABLE.matcher(id).replaceAll("\uFFFD");
    }

    /** Does what {@code countersign.normalize_request_id} does, which a strict outbox does not call. */
    static String normalized(String given) {
        String id = sendable(given);
        if (VALID.matcher(id).matches()) {
            return id;
        }
        return "%.64s-%.16s".formatted(id.replaceAll("[^\\w.:-]", "_"), Json.hash(id)).replaceFirst("^[._:-]+", "");
    }
}
