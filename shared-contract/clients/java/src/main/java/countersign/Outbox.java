package countersign;

import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.UUID;
import java.util.function.Function;
import java.util.function.Predicate;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import javax.sql.DataSource;
import org.postgresql.util.PSQLException;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.ObjectMapper;
import tools.jackson.databind.json.JsonMapper;

/**
 * Appends events to the outbox, in the transaction that you already have. If an event is rejected, the transaction
 * cannot commit, even if the caller ignores the error.
 *
 * <p>Create one at startup from the contracts directory; it is immutable and thread-safe. Each metadata method
 * returns a copy: {@code outbox.tenantId("acme").append(…)}. If the directory has no contracts, the one directory
 * below it that has is used.
 */
public final class Outbox {
    static final String REFUSED = "CS001";
    private static final String APPEND =
            "SELECT countersign.append(?, ?, ?, ?, ?, ?, ?, ?::timestamptz, ?, ?, ?, ?, ?, ?)";
    private static final String SCHEDULE =
            "SELECT countersign.schedule(?::text, ?, ?, ?, ?, ?, ?::timestamptz, ?, ?, ?, ?, ?, ?)";
    private static final String SCHEDULE_BY_KEY =
            "SELECT countersign.schedule_by_key(?, ?::text, ?, ?, ?, ?, ?::timestamptz, ?, ?, ?, ?, ?, ?)";
    /** Its only answer is an error, which leaves the transaction nothing but to roll back. */
    private static final String REFUSE = "SELECT countersign.refuse(?)";

    private static final String APPEND_MANY = "SELECT array_to_string(countersign.append_many(?::json), ',')";
    /** The parameters of {@code countersign.append}, in order. */
    private static final List<String> ARGUMENTS = List.of("contract", "aggregate_id", "payload", "sequence",
            "event_index", "version", "event_id", "occurred_at", "correlation_id", "causation_id", "traceparent",
            "tracestate", "tenant_id", "schema_sha256");
    private static final Pattern REJECTED_INDEX = Pattern.compile("the event at index (\\d+)");

    /** The key in {@code said} of the options that {@link #causedBy} supplies. */
    private static final String INHERITED = "inherited";
    /** The key among those of the causing event's {@link TraceContext}. */
    private static final String TRACE = "trace";
    private static final String ENDING = ".schema.json";
    static final Pattern STEM = Pattern.compile("(.+)\\.v(\\d{1,9})");

    private final Map<String, Contract> contracts;
    private final Function<Contract, Serializer> serializers;
    private final Map<String, Object> said;
    /** Takes the place of the database in a {@link RecordingOutbox}; otherwise null. */
    private final List<RecordingOutbox.RecordedEvent> recorded;

    /** Writes a payload as JSON. It must be thread-safe. */
    @FunctionalInterface
    public interface Serializer {
        /** Any exception rejects the event. */
        String toJson(Object payload) throws Exception;
    }

    /** A statement. {@code hint} explains a refusal, and may be null. */
    private record Call(String sql, Object[] values, String hint) {
        static Call of(String sql, Object... values) {
            return new Call(sql, values, null);
        }

        /** {@code findings} has one per line. */
        static Call refusal(String findings, String hint) {
            return new Call(REFUSE, new Object[] {findings}, hint);
        }
    }

    /** Loads the contracts in a directory, and serializes payloads with Jackson's default settings. */
    public Outbox(Path contracts) throws IOException {
        this(contracts, new JsonMapper());
    }

    /** Loads the contracts in a directory, and serializes payloads with {@code json}. */
    public Outbox(Path contracts, ObjectMapper json) throws IOException {
        this(read(contracts), PayloadMapper.serializersOf(json), Map.of("version", 1, "event_index", 0), null);
    }

    private Outbox(Map<String, Contract> contracts, Function<Contract, Serializer> serializers, Map<String, Object> said,
            List<RecordingOutbox.RecordedEvent> recorded) {
        this.contracts = contracts;
        this.serializers = serializers;
        this.said = said;
        this.recorded = recorded;
    }

    Outbox recordingTo(List<RecordingOutbox.RecordedEvent> events) {
        return new Outbox(contracts, serializers, said, events);
    }

    /** The JSON Schemas, by names such as shop.order.placed.v1. */
    Map<String, JsonNode> schemas() {
        return contracts.entrySet().stream().collect(Collectors.toMap(Map.Entry::getKey, entry -> entry.getValue().document));
    }

    boolean isRecording() {
        return recorded != null;
    }

    /** Serializes payloads with this instead of Jackson 3. A {@code String} payload is still sent unchanged. */
    public Outbox serializer(Serializer serializer) {
        Objects.requireNonNull(serializer, "serializer");
        return new Outbox(contracts, contract -> serializer, said, recorded);
    }

    /** The contract version. Defaults to 1. An {@link EventType} has its own, which takes precedence. */
    public Outbox version(int version) {
        return say("version", version);
    }

    /** Uses each contract's highest version in the directory, unless {@link #version} is called afterwards. */
    public Outbox newestVersion() {
        Map<String, Integer> newest = new HashMap<>();
        for (String stem : contracts.keySet()) {
            var parts = STEM.matcher(stem);
            if (parts.matches()) {
                newest.merge(parts.group(1), Integer.valueOf(parts.group(2)), Math::max);
            }
        }
        return say("version", newest);
    }

    private Object versionOf(String contract) {
        Object version = said.get("version");
        return version instanceof Map<?, ?> newest ? Objects.requireNonNullElse(newest.get(contract), 1) : version;
    }

    /** Orders events that share a sequence. Defaults to 0. */
    public Outbox eventIndex(int index) {
        return say("event_index", index);
    }

    /** The event ID. Generated by default. */
    public Outbox eventId(String id) {
        return say("event_id", id);
    }

    /** The event time. Defaults to now. */
    public Outbox occurredAt(Instant instant) {
        return say("occurred_at", instant == null ? null : instant.truncatedTo(ChronoUnit.MILLIS).toString());
    }

    /** Groups the events of one workflow. Defaults to the event ID. */
    public Outbox correlationId(String id) {
        return say("correlation_id", RequestIds.sendable(id));
    }

    /** Identifies the event or command that caused this event. */
    public Outbox causationId(String id) {
        return say("causation_id", RequestIds.sendable(id));
    }

    /**
     * Inherits the correlation id, the tenant and the trace of a received event, and takes its id as the causation id. The
     * other methods take precedence, in any order. An inherited id is normalized if it is invalid. A tenant is not, because
     * that would make it another tenant.
     */
    public Outbox causedBy(ReceivedEvent cause) {
        String id = cause.event().id();
        String correlationId = cause.correlationId() == null || cause.correlationId().isEmpty() ? id : cause.correlationId();
        Map<String, Object> ids = new HashMap<>(Map.of(
                "correlation_id", RequestIds.normalized(correlationId), "causation_id", RequestIds.normalized(id)));

        String tenantId = cause.event().tenantId();
        if (tenantId != null && !tenantId.isEmpty()) {
            ids.put("tenant_id", tenantId);
        }
        ids.put(TRACE, cause.trace());
        return say(INHERITED, ids);
    }

    /** {@link #causedBy(ReceivedEvent)} for a handler's event. */
    public Outbox causedBy(TypedEvent<?> cause) {
        return causedBy(cause.received());
    }

    /** The option's explicit value, or else its inherited one. */
    private Object option(String name) {
        Object explicit = said.get(name);
        return explicit == null && said.get(INHERITED) instanceof Map<?, ?> inherited ? inherited.get(name) : explicit;
    }

    /** The W3C Trace Context header of this name. Defaults to the trace of {@link #causedBy}, or else to the active OpenTelemetry span. */
    public Outbox traceparent(String parent) {
        return say("traceparent", TraceContext.header(parent));
    }

    /** The W3C Trace Context header of this name. */
    public Outbox tracestate(String state) {
        return say("tracestate", TraceContext.header(state));
    }

    /** The event's tenant. */
    public Outbox tenantId(String id) {
        return say("tenant_id", id);
    }

    private Outbox say(String name, Object value) {
        Map<String, Object> more = new HashMap<>(said);
        more.put(name, value);
        return new Outbox(contracts, serializers, more, recorded);
    }

    /**
     * Compares the contracts with the published ones. Call it at startup; it changes nothing, and needs no transaction.
     *
     * @throws ContractMismatch if a contract is not published, has another schema there, or is retired, or if there is none
     */
    public void checkContracts(Connection connection) throws SQLException {
        if (recorded != null) {
            return;
        }

        if (contracts.isEmpty()) {
            throw new ContractMismatch(
                    "the outbox has no contracts, so every append would fail; check that your build includes the contracts directory");
        }

        var hashes = Json.MAPPER.createObjectNode();
        contracts.forEach((name, contract) -> hashes.put(name, contract.sha256));
        String findings = Transactions.query(connection, "SELECT countersign.check_contracts(?::json)", hashes.toString());
        if (!findings.isEmpty()) {
            throw new ContractMismatch(findings);
        }
    }

    /** {@link #checkContracts(Connection)} on a connection of its own. It does not need Spring. */
    public void checkContracts(DataSource dataSource) throws SQLException {
        if (recorded == null) {
            try (Connection connection = dataSource.getConnection()) {
                checkContracts(connection);
            }
        }
    }

    /** Appends an event and leaves its order to the outbox. */
    public String append(Connection connection, String contract, String aggregateId, Object payload)
            throws SQLException {
        return append(connection, contract, aggregateId, null, payload);
    }

    /**
     * Appends an event in the connection's transaction and returns its id.
     *
     * <p>The aggregate's other writers wait until this transaction ends. In a Spring transaction, pending JPA
     * changes are flushed first, and a failure makes Spring's commit fail.
     *
     * @param sequence the aggregate's version
     * @param payload any value that Jackson can serialize; a {@code String} is treated as JSON and sent unchanged
     * @throws Refused if the event fails validation
     * @throws SQLException with the state CS002 while appends are frozen, and 23505 when the event, or one with its
     *     sequence and index, exists already
     */
    public String append(Connection connection, String contract, String aggregateId, long sequence, Object payload)
            throws SQLException {
        return append(connection, contract, aggregateId, Long.valueOf(sequence), payload);
    }

    /** Appends an event in the current Spring transaction and leaves its order to the outbox. */
    public String append(DataSource dataSource, String contract, String aggregateId, Object payload) {
        return append(dataSource, contract, aggregateId, null, payload);
    }

    /**
     * Appends an event in the current Spring transaction on {@code dataSource} and returns its id.
     *
     * <p>It throws Spring's unchecked exceptions, so {@code @Transactional} rolls back. For an invalid event that is
     * a {@code DataIntegrityViolationException} whose cause is {@link Refused}.
     */
    public String append(DataSource dataSource, String contract, String aggregateId, long sequence, Object payload) {
        return append(dataSource, contract, aggregateId, Long.valueOf(sequence), payload);
    }

    /** Appends an event of a type in the connection's transaction. */
    public <T> String append(Connection connection, EventType<T> type, String aggregateId,
            T payload) throws SQLException {
        return version(type.version()).append(connection, type.contract(), aggregateId, payload);
    }

    /** Appends an event of a type in the connection's transaction, with its aggregate's version. */
    public <T> String append(Connection connection, EventType<T> type, String aggregateId, long sequence,
            T payload) throws SQLException {
        return version(type.version()).append(connection, type.contract(), aggregateId, sequence, payload);
    }

    /** Appends an event of a type in the current Spring transaction. */
    public <T> String append(DataSource dataSource, EventType<T> type, String aggregateId, T payload) {
        return version(type.version()).append(dataSource, type.contract(), aggregateId, payload);
    }

    /** Appends an event of a type in the current Spring transaction, with its aggregate's version. */
    public <T> String append(DataSource dataSource, EventType<T> type, String aggregateId, long sequence, T payload) {
        return version(type.version()).append(dataSource, type.contract(), aggregateId, sequence, payload);
    }

    private String append(DataSource dataSource, String contract, String aggregateId, Long sequence, Object payload) {
        Transactions.Work<String> work = connection -> append(connection, contract, aggregateId, sequence, payload);
        return recorded == null ? Transactions.runInSpring(dataSource, work) : Spring.unchecked(null, work);
    }

    private String append(Connection connection, String contract, String aggregateId, Long sequence, Object payload)
            throws SQLException {
        if (recorded != null) {
            return record(recorded, contract, aggregateId, sequence, judge(contract, aggregateId, sequence, payload));
        }

        return Transactions.run(connection, "append", open -> {
            Call call = scheduled(judge(contract, aggregateId, sequence, payload));
            try {
                return Transactions.query(open, call.sql, call.values);
            } catch (PSQLException error) {
                if (REFUSED.equals(error.getSQLState())) {
                    List<String> findings = error.getServerErrorMessage().getDetail().lines().toList();
                    String hint = call.sql.equals(REFUSE) ? call.hint : error.getServerErrorMessage().getHint();
                    throw new Refused(contract, findings, -1, hint);
                }
                throw error;
            }
        });
    }

    /**
     * Stores an event that enters the outbox at {@code deliverAt}, or at once if that has passed, and returns its id.
     * The errors are those of {@code append}.
     */
    public String schedule(Connection connection, Instant deliverAt, String contract, String aggregateId,
            Object payload) throws SQLException {
        return say("deliver_at", deliverAt).append(connection, contract, aggregateId, payload);
    }

    /** Schedules an event in the current Spring transaction, with Spring's unchecked exceptions. */
    public String schedule(DataSource dataSource, Instant deliverAt, String contract, String aggregateId,
            Object payload) {
        return say("deliver_at", deliverAt).append(dataSource, contract, aggregateId, payload);
    }

    /** Schedules an event of a type in the connection's transaction. */
    public <T> String schedule(Connection connection, Instant deliverAt, EventType<T> type, String aggregateId,
            T payload) throws SQLException {
        return version(type.version()).schedule(connection, deliverAt, type.contract(), aggregateId, payload);
    }

    /** Schedules an event of a type in the current Spring transaction. */
    public <T> String schedule(DataSource dataSource, Instant deliverAt, EventType<T> type, String aggregateId,
            T payload) {
        return version(type.version()).schedule(dataSource, deliverAt, type.contract(), aggregateId, payload);
    }

    /** Cancels a scheduled event of this outbox's tenant. Returns false if it is unknown or has entered the outbox. */
    public boolean cancelScheduled(Connection connection, String eventId) throws SQLException {
        if (recorded != null) {
            return removeRecorded(event -> event.id().equals(eventId));
        }
        return Transactions.run(connection, "cancelScheduled", open -> Transactions.toBoolean(Transactions.query(
                open, "SELECT countersign.cancel_scheduled(?, ?)::text", eventId, option("tenant_id"))));
    }

    /** Cancels a scheduled event in the current Spring transaction, with Spring's unchecked exceptions. */
    public boolean cancelScheduled(DataSource dataSource, String eventId) {
        Transactions.Work<Boolean> work = connection -> cancelScheduled(connection, eventId);
        return recorded == null ? Transactions.runInSpring(dataSource, work) : Spring.unchecked(null, work);
    }

    /**
     * Schedules an event in place of the one that is pending under {@code key} for this outbox's tenant, and returns
     * its new id. The errors are those of {@code schedule}, and {@link #eventId} is rejected.
     */
    public String scheduleByKey(Connection connection, String key, Instant deliverAt, String contract,
            String aggregateId, Object payload) throws SQLException {
        return say("key", scheduleKey(key)).schedule(connection, deliverAt, contract, aggregateId, payload);
    }

    /** Schedules an event by key in the current Spring transaction, with Spring's unchecked exceptions. */
    public String scheduleByKey(DataSource dataSource, String key, Instant deliverAt, String contract,
            String aggregateId, Object payload) {
        return say("key", scheduleKey(key)).schedule(dataSource, deliverAt, contract, aggregateId, payload);
    }

    /** Schedules an event of a type by key in the connection's transaction. */
    public <T> String scheduleByKey(Connection connection, String key, Instant deliverAt, EventType<T> type,
            String aggregateId, T payload) throws SQLException {
        return version(type.version()).scheduleByKey(connection, key, deliverAt, type.contract(), aggregateId, payload);
    }

    /** Schedules an event of a type by key in the current Spring transaction. */
    public <T> String scheduleByKey(DataSource dataSource, String key, Instant deliverAt, EventType<T> type,
            String aggregateId, T payload) {
        return version(type.version()).scheduleByKey(dataSource, key, deliverAt, type.contract(), aggregateId, payload);
    }

    /**
     * Cancels the event that is pending under {@code key} for this outbox's tenant, which {@link #causedBy} can supply. Returns false
     * if there is none. Without a tenant, both cancels fail with SQLSTATE CS001 if tenants are required, or if only a tenant has such an
     * event. The tenant {@code system} means none.
     */
    public boolean cancelByKey(Connection connection, String key) throws SQLException {
        if (recorded != null) {
            return removeRecorded(event -> scheduleKey(key).equals(event.key()));
        }
        return Transactions.run(connection, "cancelByKey", open -> Transactions.toBoolean(Transactions.query(
                open, "SELECT countersign.cancel_by_key(?, ?)::text", scheduleKey(key), option("tenant_id"))));
    }

    /** Cancels an event by key in the current Spring transaction, with Spring's unchecked exceptions. */
    public boolean cancelByKey(DataSource dataSource, String key) {
        Transactions.Work<Boolean> work = connection -> cancelByKey(connection, key);
        return recorded == null ? Transactions.runInSpring(dataSource, work) : Spring.unchecked(null, work);
    }

    /** A key that PostgreSQL would not receive unchanged becomes the empty one, which it rejects. */
    private static String scheduleKey(String key) {
        return key == null || RequestIds.UNSENDABLE.matcher(key).find() ? "" : key;
    }

    private boolean removeRecorded(Predicate<RecordingOutbox.RecordedEvent> matches) {
        return recorded.removeIf(event -> event.deliverAt() != null && matches.test(event)
                && Objects.toString(event.options().get("tenant_id"), "system").equals(Objects.toString(option("tenant_id"), "system")));
    }

    /** Turns an append into a schedule, if there is a delivery time. */
    private Call scheduled(Call call) {
        if (!said.containsKey("deliver_at") || call.sql.equals(REFUSE)) {
            return call;
        }

        List<Object> values = new ArrayList<>(Arrays.asList(call.values));
        values.subList(ARGUMENTS.indexOf("sequence"), ARGUMENTS.indexOf("version")).clear();
        values.add(0, said.get("deliver_at").toString());
        if (!said.containsKey("key")) {
            return Call.of(SCHEDULE, values.toArray());
        }

        // The event id follows the time, the contract, the aggregate, the payload and the version.
        values.remove(5);
        values.add(0, said.get("key"));
        return Call.of(SCHEDULE_BY_KEY, values.toArray());
    }

    /** An event for {@link #appendMany}, with this outbox's metadata. The outbox numbers it. */
    public NewEvent event(String contract, String aggregateId, Object payload) {
        return new NewEvent(this, contract, aggregateId, null, payload);
    }

    /** An event for {@link #appendMany}, with this outbox's metadata. */
    public NewEvent event(String contract, String aggregateId, long sequence, Object payload) {
        return new NewEvent(this, contract, aggregateId, sequence, payload);
    }

    /** An event of a type for {@link #appendMany}. The outbox numbers it. */
    public <T> NewEvent event(EventType<T> type, String aggregateId, T payload) {
        return version(type.version()).event(type.contract(), aggregateId, payload);
    }

    /** An event of a type for {@link #appendMany}. */
    public <T> NewEvent event(EventType<T> type, String aggregateId, long sequence, T payload) {
        return version(type.version()).event(type.contract(), aggregateId, sequence, payload);
    }

    /**
     * Appends events in order, in one round trip, and returns their ids. It stores and rejects what {@code append}
     * would. Each event has the metadata of the outbox that created it.
     *
     * @throws Refused with the index of an invalid event; then none is stored
     */
    public List<String> appendMany(Connection connection, List<NewEvent> events) throws SQLException {
        if (recorded != null) {
            List<Call> calls = judgeAll(events);
            List<String> ids = new ArrayList<>();
            for (NewEvent event : events) {
                ids.add(event.outbox.record(
                        recorded, event.contract, event.aggregateId, event.sequence, calls.get(ids.size())));
            }
            return ids;
        }

        return Transactions.run(connection, "appendMany", open -> {
            String batch = Json.MAPPER.writeValueAsString(judgeAll(events).stream().map(Outbox::members).toList());
            try {
                String ids = Transactions.query(open, APPEND_MANY, batch);
                return ids.isEmpty() ? List.of() : List.of(ids.split(","));
            } catch (PSQLException error) {
                var position = REJECTED_INDEX.matcher(error.getMessage());
                if (REFUSED.equals(error.getSQLState()) && position.find()) {
                    int index = Integer.parseInt(position.group(1));
                    List<String> findings = error.getServerErrorMessage().getDetail().lines().toList();
                    throw new Refused(events.get(index).contract, findings, index, error.getServerErrorMessage().getHint());
                }
                throw error;
            }
        });
    }

    /** {@link #appendMany(Connection, List)} in the current Spring transaction, with Spring's unchecked exceptions. */
    public List<String> appendMany(DataSource dataSource, List<NewEvent> events) {
        Transactions.Work<List<String>> work = connection -> appendMany(connection, events);
        return recorded == null ? Transactions.runInSpring(dataSource, work) : Spring.unchecked(null, work);
    }

    private static List<Call> judgeAll(List<NewEvent> events) throws Refused {
        List<Call> calls = new ArrayList<>();
        for (NewEvent event : events) {
            Call call = event.outbox.judge(event.contract, event.aggregateId, event.sequence, event.payload);
            List<String> findings = call.sql.equals(REFUSE)
                    ? call.values[0].toString().lines().toList()
                    // PostgreSQL's error for this character would quote part of the batch.
                    : members(call).entrySet().stream().filter(member -> member.getValue().toString().contains("\0"))
                            .map(member -> member.getKey() + ": must not contain a NUL character").toList();
            if (!findings.isEmpty()) {
                throw new Refused(event.contract, findings, calls.size(), call.hint);
            }
            calls.add(call);
        }
        return calls;
    }

    private static Map<String, Object> members(Call call) {
        Map<String, Object> members = new HashMap<>();
        for (int i = 0; i < ARGUMENTS.size(); i++) {
            if (call.values[i] != null) {
                members.put(ARGUMENTS.get(i), call.values[i]);
            }
        }
        return members;
    }

    private String record(List<RecordingOutbox.RecordedEvent> into, String contract, String aggregateId, Long sequence,
            Call call) throws Refused {
        if (call.sql.equals(REFUSE)) {
            throw new Refused(contract, call.values[0].toString().lines().toList(), -1, call.hint);
        }

        Map<String, Object> options = new HashMap<>(said);
        options.remove(INHERITED);
        List.of("correlation_id", "causation_id", "tenant_id").forEach(name -> options.put(name, option(name)));
        options.put("version", call.values[ARGUMENTS.indexOf("version")]);
        options.values().removeIf(value -> value == null);
        String id = options.getOrDefault("event_id", UUID.randomUUID()).toString();
        if (said.containsKey("key")) {
            removeRecorded(event -> said.get("key").equals(event.key()));
        }

        into.add(new RecordingOutbox.RecordedEvent(
                id, contract, aggregateId, sequence, Json.parse(call.values[2].toString()), Map.copyOf(options)));
        return id;
    }

    /** The statement to run: the append, or the refusal that keeps the transaction from committing. */
    private Call judge(String name, String aggregateId, Long sequence, Object payload) {
        if (said.containsKey("deliver_at") && (said.get("deliver_at") == null || !said.get("event_index").equals(0))) {
            return Call.refusal("deliver_at, event_index: a scheduled event needs a time, and takes no index", null);
        }
        if (said.containsKey("key") && said.get("event_id") != null) {
            return Call.refusal("event_id: not allowed for an event with a key", null);
        }

        String stem = name + ".v" + versionOf(name);
        Contract contract = contracts.get(stem);
        if (contract == null) {
            return Call.refusal("contract, version: " + stem + ENDING + " is not in the contracts directory",
                    Hint.ofUnknownContract(String.valueOf(name), contracts.keySet()));
        }

        String text;
        try {
            text = payload instanceof String written ? written : serializers.apply(contract).toJson(payload);
        } catch (Exception error) {
            return Call.refusal(contract.serializationFinding(error), Hint.ofSerialization(error));
        }

        List<String> findings;
        try {
            findings = contract.check(text);
        } catch (RuntimeException error) {
            // Its message may quote what could not be read.
            return Call.refusal("payload: invalid JSON (" + error.getClass().getSimpleName() + ")", Hint.NOT_JSON);
        }

        // The driver would send a question mark.
        if (!StandardCharsets.UTF_8.newEncoder().canEncode(aggregateId + text)) {
            return Call.refusal(
                    "aggregate_id, payload: contains an unpaired UTF-16 surrogate; check for a truncated string", null);
        }
        if (!findings.isEmpty()) {
            return Call.refusal(String.join("\n", findings), Hint.ofPayload(name, (Integer) versionOf(name), findings, text, contracts));
        }

        var trace = TraceContext.of((String) said.get("traceparent"), (String) said.get("tracestate"),
                option(TRACE) instanceof TraceContext cause ? cause : TraceContext.NONE);
        return Call.of(APPEND, name, aggregateId, text, sequence, said.get("event_index"), versionOf(name),
                said.get("event_id"), said.get("occurred_at"), option("correlation_id"), option("causation_id"),
                trace.parent(), trace.state(), option("tenant_id"), contract.sha256);
    }

    private static Map<String, Contract> read(Path folder) throws IOException {
        Map<String, Contract> contracts = new HashMap<>();
        try (var files = Files.newDirectoryStream(ContractsDirectory.find(folder), "*" + ENDING)) {
            for (Path file : files) {
                String text = ContractsDirectory.text(file);
                try {
                    String name = file.getFileName().toString();
                    String stem = name.substring(0, name.length() - ENDING.length());
                    contracts.put(stem, new Contract(text));
                } catch (RuntimeException error) {
                    throw new IOException(file + ": " + error.getMessage(), error);
                }
            }
        } catch (NoSuchFileException error) {
            throw Hint.add(error, Hint.MISSING_DIRECTORY);
        }
        return contracts;
    }
}
