package countersign;

import java.nio.charset.StandardCharsets;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.postgresql.util.PSQLException;

/** The result of validating one event. An invalid event also runs a statement, which keeps its transaction from committing. */
sealed interface AppendCall {
    /** Serializes and validates the event. */
    static AppendCall of(NewEvent event) {
        EventOptions options = event.options;
        if (options.has("deliver_at") && (options.get("deliver_at") == null || !options.get("event_index").equals(0))) {
            return new Invalid("deliver_at, event_index: a scheduled event needs a time, and takes no index", null);
        }
        if (options.has("key") && options.get("event_id") != null) {
            return new Invalid("event_id: not allowed for an event with a key", null);
        }

        Map<String, Contract> contracts = event.contracts.byStem();
        int version = options.versionOf(event.contract);
        String stem = event.contract + ".v" + version;
        Contract contract = contracts.get(stem);
        if (contract == null) {
            return new Invalid("contract, version: " + stem + ContractsDirectory.ENDING + " is not in the contracts directory",
                    Hint.ofUnknownContract(String.valueOf(event.contract), contracts.keySet()));
        }

        String text;
        try {
            text = event.payload instanceof String written ? written : event.contracts.serializers().apply(contract).toJson(event.payload);
        } catch (Exception error) {
            return new Invalid(contract.serializationFinding(error), Hint.ofSerialization(error));
        }

        List<String> findings;
        try {
            findings = contract.check(text);
        } catch (RuntimeException error) {
            // Its message may quote what could not be read.
            return new Invalid("payload: invalid JSON (" + error.getClass().getSimpleName() + ")", Hint.NOT_JSON);
        }

        // The driver would send a question mark.
        if (!StandardCharsets.UTF_8.newEncoder().canEncode(event.aggregateId + text)) {
            return new Invalid("aggregate_id, payload: contains an unpaired UTF-16 surrogate; check for a truncated string", null);
        }
        if (!findings.isEmpty()) {
            return new Invalid(String.join("\n", findings), Hint.ofPayload(event.contract, version, findings, text, contracts));
        }

        TraceContext trace = options.trace();
        return new Valid(Arrays.asList(event.contract, event.aggregateId, text, event.sequence, options.get("event_index"), version,
                options.get("event_id"), options.get("occurred_at"), options.get("correlation_id"), options.get("causation_id"),
                trace.parent(), trace.state(), options.get("tenant_id"), contract.sha256));
    }

    /** Appends or schedules the event that this call was made from, and returns its id. */
    default String run(Connection connection, NewEvent event) throws SQLException {
        try {
            return switch (this) {
                case Valid valid -> valid.store(connection, event.options);
                // This function always fails.
                case Invalid invalid -> Transactions.query(connection, "SELECT countersign.refuse(?)", invalid.findings());
            };
        } catch (PSQLException error) {
            if (Outbox.REFUSED.equals(error.getSQLState())) {
                List<String> findings = error.getServerErrorMessage().getDetail().lines().toList();
                String hint = this instanceof Invalid invalid ? invalid.hint() : error.getServerErrorMessage().getHint();
                throw new Refused(event.contract, findings, -1, hint);
            }
            throw error;
        }
    }

    /** An event that the library rejects. {@code findings} has one per line, and {@code hint} may be null. */
    record Invalid(String findings, String hint) implements AppendCall {
        /** {@code index} is the event's position in its batch, or -1. */
        Refused toRefused(String contract, int index) {
            return new Refused(contract, findings.lines().toList(), index, hint);
        }
    }

    /** An event for the database. {@code values} are the arguments of {@code countersign.append}, and can be null. */
    record Valid(List<Object> values) implements AppendCall {
        private static final String APPEND =
                "SELECT countersign.append(?, ?, ?, ?, ?, ?, ?, ?::timestamptz, ?, ?, ?, ?, ?, ?)";
        private static final String SCHEDULE =
                "SELECT countersign.schedule(?::text, ?, ?, ?, ?, ?, ?::timestamptz, ?, ?, ?, ?, ?, ?)";
        private static final String SCHEDULE_BY_KEY =
                "SELECT countersign.schedule_by_key(?, ?::text, ?, ?, ?, ?, ?::timestamptz, ?, ?, ?, ?, ?, ?)";
        /** The parameters of {@code countersign.append}, in order. */
        private static final List<String> PARAMETERS = List.of("contract", "aggregate_id", "payload", "sequence",
                "event_index", "version", "event_id", "occurred_at", "correlation_id", "causation_id", "traceparent",
                "tracestate", "tenant_id", "schema_sha256");

        /** The arguments that are not null, by name. */
        Map<String, Object> members() {
            Map<String, Object> members = new HashMap<>();
            for (int i = 0; i < PARAMETERS.size(); i++) {
                if (values.get(i) != null) {
                    members.put(PARAMETERS.get(i), values.get(i));
                }
            }
            return members;
        }

        private String store(Connection connection, EventOptions options) throws SQLException {
            if (!options.has("deliver_at")) {
                return Transactions.query(connection, APPEND, values.toArray());
            }

            // A schedule takes the time first, and no sequence or index. One by key takes the key before that, and no event id.
            boolean hasKey = options.has("key");
            List<Object> arguments = new ArrayList<>(values);
            if (hasKey) {
                arguments.remove(PARAMETERS.indexOf("event_id"));
            }
            arguments.subList(PARAMETERS.indexOf("sequence"), PARAMETERS.indexOf("version")).clear();
            arguments.addFirst(options.get("deliver_at").toString());
            if (hasKey) {
                arguments.addFirst(options.get("key"));
            }
            return Transactions.query(connection, hasKey ? SCHEDULE_BY_KEY : SCHEDULE, arguments.toArray());
        }
    }
}
