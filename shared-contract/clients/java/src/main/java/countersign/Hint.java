package countersign;

import java.util.Collection;
import java.util.Comparator;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.SortedMap;
import java.util.SortedSet;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import tools.jackson.core.JacksonException;
import tools.jackson.databind.JsonNode;

/**
 * The cause and the remedy of a common mistake. It is added to an error as a suppressed exception, so that a stack
 * trace shows it while the error's class and message stay as they are.
 *
 * <p>golden/hints.json has the texts that all the libraries share. They name fields and types, and never values.
 */
final class Hint extends Exception {
    static final String NOT_JSON =
            "the payload is not JSON; pass an object whose values JSON can represent, or valid JSON text";
    static final String MISSING_DIRECTORY = "the contracts directory does not exist; check its path, which is relative"
            + " to the working directory, and that your build includes it";
    static final String OTHER_RULE = "each finding names a field and the schema's rule that it breaks;"
            + " add or correct the field, or change the rule in a new version of the contract";
    private static final long serialVersionUID = 1;

    private record Violation(String place, String rule) {
        static Violation of(String finding) {
            int colon = finding.lastIndexOf(": ");
            return new Violation(finding.substring(0, colon), finding.substring(colon + 2));
        }
    }

    private Hint(String text) {
        super(text, null, false, false);
    }

    /** Adds the hint to the error, unless it is null. */
    static <E extends Throwable> E add(E error, String hint) {
        if (hint != null) {
            error.addSuppressed(new Hint(hint));
        }
        return error;
    }

    /** Explains the SQLSTATE of a statement that could not call its function; otherwise null. */
    static String ofSetup(String state, String statement) {
        // The test database's function needs the schema's owner, and not a role.
        if (!statement.contains("countersign.") || statement.contains("countersign.prepare_test_database")) {
            return null;
        }

        boolean receives = statement.contains("countersign.receive");
        boolean claims = statement.contains("countersign.take_requests");
        String role = receives || claims || statement.contains("countersign.next_test_event") ? "countersign_consumer" : "countersign_business";
        String migrate = "run `countersign migrate`"
                + (receives ? ", with `--only receipts` if the database only receives events" : "")
                + (claims ? "; a worker must connect to the database of `countersign serve`" : "");

        return switch (String.valueOf(state)) {
            case "3F000" -> "this database has no Countersign schema; check the database's name, and " + migrate;
            case "42883" -> "the Countersign schema is incomplete or older than this library; " + migrate
                    + ". If your own migration tool installs the schema, add a new migration file from `countersign migrate --sql`";
            case "42501" -> "the database user lacks the role " + role + "; run `GRANT " + role
                    + " TO your_user` as an administrator";
            default -> null;
        };
    }

    /** Explains a contract version that is not among the {@code stems}, such as {@code shop.order.placed.v1}. */
    static String ofUnknownContract(String contract, Collection<String> stems) {
        SortedMap<String, SortedSet<Integer>> versions = new TreeMap<>();
        for (String stem : stems) {
            var parts = ContractsDirectory.STEM.matcher(stem);
            if (parts.matches()) {
                versions.computeIfAbsent(parts.group(1), name -> new TreeSet<>()).add(Integer.valueOf(parts.group(2)));
            }
        }
        if (versions.isEmpty()) {
            return "the contracts directory has no contracts; check its path, and that your build includes it";
        }

        if (versions.containsKey(contract)) {
            String known = versions.get(contract).stream().map(String::valueOf).collect(Collectors.joining(", "));
            return "the contracts directory has only these versions of " + contract + ": " + known
                    + "; append with one of them, or add the version with `countersign contracts add`";
        }

        String nearest = versions.keySet().stream()
                .min(Comparator.comparingInt(name -> editDistance(contract, name))).orElseThrow();
        if (3 * editDistance(contract, nearest) > nearest.length()) {
            return "no contract has a similar name; check the order of the arguments, and pass a name such as " + nearest
                    + ", not a topic or an id, or add the contract with `countersign contracts add`";
        }
        return "the nearest name in the contracts directory is " + nearest
                + "; correct the name, or add the contract with `countersign contracts add`";
    }

    /** Explains the error of a payload's serializer. */
    static String ofSerialization(Exception error) {
        return Unwritable.failureIn(error).map(failure -> failure.remedy).orElse(NOT_JSON);
    }

    /** Explains the findings of the payload {@code text}, with a line for each kind of mistake; or null. */
    static String ofPayload(String contract, int version, List<String> findings, String text, Map<String, Contract> byStem) {
        List<Violation> violations = findings.stream().map(Violation::of).toList();
        String lines = Stream.of(ofUndeclared(contract, version, violations, text, byStem), ofType(violations, text), ofTime(violations))
                .filter(Objects::nonNull).collect(Collectors.joining("\n"));
        return lines.isEmpty() ? null : lines;
    }

    /** Explains a webhook body that is not an event envelope. */
    static String ofBody(byte[] body) {
        String cause = body.length == 0 ? "the body is empty" : "the body is not JSON";
        try {
            JsonNode value = Json.MAPPER.readTree(body);
            if (!value.isMissingNode()) {
                cause = "the body has the JSON type " + typeOf(value) + ", and is not an envelope";
            }
        } catch (JacksonException _) {
            // The cause says so.
        }
        return cause + "; pass the whole request body as it was received, before anything else reads or encodes it";
    }

    private static String ofUndeclared(String contract, int version, List<Violation> violations, String text, Map<String, Contract> byStem) {
        List<String> fields = violations.stream().filter(one -> one.rule.matches("(additional|unevaluated)Properties"))
                .map(Violation::place).toList();
        if (fields.isEmpty()) {
            return null;
        }

        String cause = "version " + version + " of " + contract + " does not declare " + String.join(", ", fields);
        SortedMap<Integer, Contract> newer = new TreeMap<>();
        byStem.forEach((stem, other) -> {
            var parts = ContractsDirectory.STEM.matcher(stem);
            if (parts.matches() && parts.group(1).equals(contract) && Integer.parseInt(parts.group(2)) > version) {
                newer.put(Integer.valueOf(parts.group(2)), other);
            }
        });
        if (newer.isEmpty()) {
            return cause + "; remove each undeclared field, or if the model has gained a field, add version " + (version + 1)
                    + " with `countersign contracts add`, and append with that version";
        }

        return cause + newer.keySet().stream().filter(other -> Failure.orElse(() -> newer.get(other).check(text).isEmpty(), false)).findFirst()
                .map(other -> "; version " + other + " accepts the payload, so set that version in the event type or the append")
                .orElse("; remove each undeclared field, or append with a version that declares it");
    }

    private static String ofType(List<Violation> violations, String text) {
        for (Violation one : violations) {
            // With more findings at or below the place, this one may be about one alternative of a union.
            long related = violations.stream().filter(other -> (other.place + "/").startsWith(one.place + "/")).count();
            if (!one.rule.startsWith("type ") || related > 1) {
                continue;
            }

            JsonNode value = Json.parse(text).at(one.place.substring("payload".length()));
            if (value.isMissingNode()) {
                continue; // the place has a hidden name
            }

            String cause = one.place + " has the JSON type " + typeOf(value) + ", but the schema requires "
                    + one.rule.substring("type ".length());
            return cause + (one.place.equals("payload")
                    ? "; pass an object, and do not encode it as JSON twice"
                    : "; convert the value to the schema's type, or change that type in a new version of the contract");
        }
        return null;
    }

    private static String ofTime(List<Violation> violations) {
        return violations.stream().filter(one -> one.rule.equals("format date-time")).findFirst()
                .map(one -> one.place + " is not an RFC 3339 time with a UTC offset; give the time a zone, and write it"
                        + " like 2026-01-31T09:30:00Z")
                .orElse(null);
    }

    private static String typeOf(JsonNode value) {
        return value.getNodeType().name().toLowerCase(Locale.ROOT);
    }

    /** The Levenshtein distance. */
    private static int editDistance(String left, String right) {
        int[] row = IntStream.rangeClosed(0, right.length()).toArray();
        for (char character : left.toCharArray()) {
            int[] previous = row.clone();
            row[0]++;
            for (int index = 0; index < right.length(); index++) {
                int replaced = previous[index] + (character == right.charAt(index) ? 0 : 1);
                row[index + 1] = Math.min(Math.min(row[index], previous[index + 1]) + 1, replaced);
            }
        }
        return row[right.length()];
    }
}
