package countersign;

import java.io.IOException;
import java.nio.file.Path;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.ObjectMapper;
import tools.jackson.databind.json.JsonMapper;

/**
 * Validates and records appends without a database, for unit tests. The database's own checks do not run: id syntax,
 * payload size, duplicates and the tenant policy.
 */
public final class RecordingOutbox {
    private final EventRecorder recorder = new EventRecorder();
    private final Outbox outbox;

    /** An accepted append. The keys of {@code options} are SQL argument names, such as {@code tenant_id}. */
    public record RecordedEvent(
            String id, String contract, String aggregateId, Long sequence, JsonNode payload,
            Map<String, Object> options) {
        /** When a scheduled event is due; otherwise null. */
        public Instant deliverAt() {
            return (Instant) options.get("deliver_at");
        }

        /** The key of an event that was scheduled by key; otherwise null. */
        public String key() {
            return (String) options.get("key");
        }
    }

    /** Loads the contracts in a directory, and serializes payloads with Jackson's default settings. */
    public RecordingOutbox(Path contracts) throws IOException {
        this(contracts, new JsonMapper());
    }

    /** Loads the contracts in a directory, and serializes payloads with {@code json}. */
    public RecordingOutbox(Path contracts, ObjectMapper json) throws IOException {
        outbox = new Outbox(contracts, json).recordingTo(recorder);
    }

    /** The outbox for the code under test. It ignores the connection or DataSource, which may be null. */
    public Outbox outbox() {
        return outbox;
    }

    /** The accepted appends so far, and the scheduled events that were not cancelled or replaced, in order. */
    public List<RecordedEvent> events() {
        return recorder.events();
    }
}
