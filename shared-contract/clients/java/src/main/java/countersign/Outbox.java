package countersign;

import com.networknt.schema.Error;
import com.networknt.schema.InputFormat;
import com.networknt.schema.Schema;
import com.networknt.schema.SchemaRegistry;
import com.networknt.schema.SchemaRegistryConfig;
import com.networknt.schema.dialect.Dialect;
import com.networknt.schema.dialect.Dialects;
import com.networknt.schema.format.PatternFormat;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.HashMap;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.stream.Collectors;
import org.postgresql.PGConnection;
import org.postgresql.jdbc.AutoSave;
import org.postgresql.util.PSQLException;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.ObjectMapper;
import tools.jackson.databind.json.JsonMapper;

/**
 * Appends events to the outbox, in the transaction that you already have. After a refusal that transaction cannot
 * commit, also when the caller ignores the error.
 *
 * <p>Has the contracts of a folder: make one when the program starts; threads may share it. What is said of an event
 * beside its payload is said just before it, and changes no other: {@code outbox.tenantId("acme").append(…)}.
 */
public final class Outbox {
    static final String REFUSED = "CS001";
    private static final String APPEND =
            "SELECT countersign.append(?, ?, ?, ?, ?, ?, ?, ?::timestamptz, ?, ?, ?, ?, ?, ?)";
    /** Its only answer is an error, which leaves the transaction nothing but to roll back. */
    private static final String REFUSE = "SELECT countersign.refuse(?)";

    private static final String ENDING = ".schema.json";
    private static final String LABEL = "[a-zA-Z0-9]([a-zA-Z0-9-]*[a-zA-Z0-9])?";
    /** The validator's own addresses end in a domain that it knows, and may have umlauts, which consumers refuse. */
    private static final Dialect DIALECT = Dialect.builder(Dialects.getDraft202012()).format(PatternFormat.of("email",
            "[\\w!#$%&'*+/=?^`{|}~-]+(\\.[\\w!#$%&'*+/=?^`{|}~-]+)*@" + LABEL + "(\\." + LABEL + ")*", "format.email"))
            .build();

    private final Map<String, Contract> contracts;
    private final ObjectMapper json;
    private final Map<String, Object> said;

    private record Contract(Schema schema, String sha256) {}

    private record Call(String sql, Object... values) {}

    /** Reads the contracts of a folder; payloads are written as Jackson does unless told otherwise. */
    public Outbox(Path contracts) throws IOException {
        this(contracts, new JsonMapper());
    }

    /** Reads the contracts of a folder; {@code json} writes the payloads. */
    public Outbox(Path contracts, ObjectMapper json) throws IOException {
        this(read(contracts), json, Map.of("version", 1, "event_index", 0));
    }

    private Outbox(Map<String, Contract> contracts, ObjectMapper json, Map<String, Object> said) {
        this.contracts = contracts;
        this.json = json;
        this.said = said;
    }

    /** The contract's version; 1 unless said. */
    public Outbox version(int version) {
        return say("version", version);
    }

    /** The event's place among those of one sequence; 0 unless said. */
    public Outbox eventIndex(int index) {
        return say("event_index", index);
    }

    /** A new one unless said. */
    public Outbox eventId(String id) {
        return say("event_id", id);
    }

    /** Now unless said. */
    public Outbox occurredAt(Instant instant) {
        return say("occurred_at", instant == null ? null : instant.truncatedTo(ChronoUnit.MILLIS).toString());
    }

    /** Groups the events of one workflow; the event's own id unless said. */
    public Outbox correlationId(String id) {
        return say("correlation_id", id);
    }

    /** What caused the event. */
    public Outbox causationId(String id) {
        return say("causation_id", id);
    }

    /** That of W3C Trace Context. */
    public Outbox traceparent(String parent) {
        return say("traceparent", parent);
    }

    /** That of W3C Trace Context. */
    public Outbox tracestate(String state) {
        return say("tracestate", state);
    }

    /** The tenant, where there are tenants. */
    public Outbox tenantId(String id) {
        return say("tenant_id", id);
    }

    private Outbox say(String name, Object value) {
        Map<String, Object> more = new HashMap<>(said);
        more.put(name, value);
        return new Outbox(contracts, json, more);
    }

    /** Appends an event and leaves its order to the outbox. */
    public String append(Connection connection, String contract, String aggregateId, Object payload)
            throws SQLException {
        return append(connection, contract, aggregateId, null, payload);
    }

    /**
     * Appends an event in the connection's transaction and returns its id.
     *
     * <p>Append after the statement that locks or changes the aggregate's row.
     *
     * @param sequence the aggregate's version
     * @param payload what Jackson can write; a {@code String} is taken as JSON, as it is
     * @throws Refused if the event breaks a rule
     * @throws SQLException with the state CS002 while appends are frozen, and 23505 when the event, or one with its
     *     sequence and index, exists already
     */
    public String append(Connection connection, String contract, String aggregateId, long sequence, Object payload)
            throws SQLException {
        return append(connection, contract, aggregateId, Long.valueOf(sequence), payload);
    }

    private String append(Connection connection, String contract, String aggregateId, Long sequence, Object payload)
            throws SQLException {
        if (connection.getAutoCommit()) {
            throw new SQLException("append needs the transaction that writes the business row: setAutoCommit(false)");
        }
        if (connection.unwrap(PGConnection.class).getAutosave() == AutoSave.ALWAYS) {
            throw new SQLException("autosave=always lets a transaction commit without its event: use conservative");
        }
        Call call = judge(contract, aggregateId, sequence, payload);
        try (var statement = connection.prepareStatement(call.sql)) {
            for (int i = 0; i < call.values.length; i++) {
                statement.setObject(i + 1, call.values[i]);
            }
            var rows = statement.executeQuery();
            rows.next();
            return rows.getString(1);
        } catch (PSQLException error) {
            if (REFUSED.equals(error.getSQLState())) {
                throw new Refused(contract, error.getServerErrorMessage().getDetail().lines().toList());
            }
            throw error;
        }
    }

    /** The statement to run: the append, or the refusal that keeps the transaction from committing. */
    private Call judge(String name, String aggregateId, Long sequence, Object payload) {
        String stem = name + ".v" + said.get("version");
        Contract contract = contracts.get(stem);
        if (contract == null) {
            return new Call(REFUSE, "contract, version: the folder has no " + stem + ENDING);
        }
        String text;
        List<Error> errors;
        try {
            text = payload instanceof String written ? written : json.writeValueAsString(payload);
            errors = contract.schema.validate(text, InputFormat.JSON);
        } catch (RuntimeException error) {
            // Its message may quote what could not be written or read.
            return new Call(REFUSE, "payload: it is not JSON (" + error.getClass().getSimpleName() + ")");
        }
        // The driver would send a question mark.
        if (!StandardCharsets.UTF_8.newEncoder().canEncode(aggregateId + text)) {
            return new Call(REFUSE, "aggregate_id, payload: half of a surrogate pair, as when a text was cut");
        }
        if (!errors.isEmpty()) {
            return new Call(REFUSE, errors.stream().map(Outbox::finding).collect(Collectors.joining("\n")));
        }
        return new Call(APPEND, name, aggregateId, text, sequence, said.get("event_index"), said.get("version"),
                said.get("event_id"), said.get("occurred_at"), said.get("correlation_id"), said.get("causation_id"),
                said.get("traceparent"), said.get("tracestate"), said.get("tenant_id"), contract.sha256);
    }

    /** Pointer, rule and bound. The validator's own messages may quote values. */
    private static String finding(Error error) {
        String place = "payload" + error.getInstanceLocation();
        JsonNode bound = error.getSchemaNode();
        return switch (error.getKeyword()) {
            case "required", "dependentRequired", "additionalProperties", "unevaluatedProperties" -> {
                String property = error.getArguments()[0].toString().replace("~", "~0").replace("/", "~1");
                yield place + "/" + property + ": " + error.getKeyword();
            }
            case "type" -> place + ": type " + (bound.isArray()
                    ? bound.valueStream().map(JsonNode::asString).collect(Collectors.joining(" or "))
                    : bound.asString());
            default -> place + ": " + error.getKeyword()
                    + (bound.isString() || bound.isNumber() ? " " + bound.asString() : "");
        };
    }

    private static Map<String, Contract> read(Path folder) throws IOException {
        var formats = SchemaRegistryConfig.builder().formatAssertionsEnabled(true).build();
        Map<String, Contract> contracts = new HashMap<>();
        try (var files = Files.newDirectoryStream(folder, "*" + ENDING)) {
            for (Path file : files) {
                // What is published does not depend on how the files were checked out.
                String text = Files.readString(file).replace("\r\n", "\n");
                try {
                    Schema schema = SchemaRegistry.withDefaultDialect(
                            DIALECT, registry -> registry.schemaRegistryConfig(formats))
                            .getSchema(text, InputFormat.JSON);
                    schema.initializeValidators();
                    String name = file.getFileName().toString();
                    contracts.put(name.substring(0, name.length() - ENDING.length()), new Contract(schema, sha256(text)));
                } catch (RuntimeException error) {
                    throw new IOException(file + ": " + error.getMessage(), error);
                }
            }
        }
        return contracts;
    }

    private static String sha256(String text) {
        try {
            byte[] bytes = text.getBytes(StandardCharsets.UTF_8);
            return HexFormat.of().formatHex(MessageDigest.getInstance("SHA-256").digest(bytes));
        } catch (NoSuchAlgorithmException error) {
            throw new IllegalStateException(error);
        }
    }
}
