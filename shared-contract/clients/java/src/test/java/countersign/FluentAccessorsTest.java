package countersign;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.fasterxml.jackson.annotation.JsonIgnore;
import com.fasterxml.jackson.annotation.JsonIgnoreProperties;
import com.fasterxml.jackson.annotation.JsonIncludeProperties;
import com.fasterxml.jackson.annotation.JsonProperty;
import com.fasterxml.jackson.annotation.JsonUnwrapped;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import tools.jackson.databind.json.JsonMapper;

/** Jackson does not write a field whose only accessor is named like it. */
class FluentAccessorsTest {
    private RecordingOutbox recording;

    static class Total {
        public int total = 7;
    }

    static class Fluent extends Total {
        private final String giftNote;

        Fluent(String giftNote) {
            this.giftNote = giftNote;
        }

        public String giftNote() {
            return giftNote;
        }
    }

    @BeforeEach
    void load(@TempDir Path contracts) throws Exception {
        Files.writeString(contracts.resolve("a.b.v1.schema.json"), """
                {"properties": {"giftNote": {}, "customer": {"properties": {"total": {}}},
                                "lines": {"items": {"anyOf": [{"properties": {"gift_note": {}}}]}}}}""");
        recording = new RecordingOutbox(contracts);
    }

    private String stored(Object payload) throws Exception {
        recording.outbox().append((Connection) null, "a.b", "a", payload);
        return recording.events().getLast().payload().toString();
    }

    @Test
    void refusesToLeaveOutAMemberOfTheContract() {
        record Flat(@JsonUnwrapped Fluent order) {}
        var fluent = new Fluent("hunter2");

        Map.of(fluent, "payload", Map.of("lines", List.of(fluent)), "payload/lines/0", new Flat(fluent), "payload").forEach((payload, place) -> {
            var refused = assertThrows(Refused.class, () -> stored(payload));
            assertTrue(refused.findings.getFirst().startsWith(place), refused.getMessage());
            assertTrue(refused.getMessage().endsWith("Fluent has no getter for giftNote, which the contract lists"), refused.getMessage());
            assertEquals("annotate giftNote() with @JsonProperty to write it, or with @JsonIgnore to leave it out", refused.hint);
        });
    }

    @Test
    void acceptsCorrectPrograms() throws Exception {
        class Annotated extends Fluent {
            Annotated() {
                super("tea");
            }

            @JsonProperty
            @Override
            public String giftNote() {
                return super.giftNote();
            }
        }
        class Ignored extends Fluent {
            Ignored() {
                super("tea");
            }

            @JsonIgnore
            @Override
            public String giftNote() {
                return super.giftNote();
            }
        }
        class WithGetter extends Fluent {
            WithGetter() {
                super("tea");
            }

            public String getGiftNote() {
                return giftNote();
            }
        }
        class WrittenByAnother extends Fluent {
            @JsonProperty("giftNote")
            public String masked = "***";

            WrittenByAnother() {
                super("tea");
            }
        }
        @JsonIgnoreProperties("giftNote")
        class IgnoredByName extends Fluent {
            IgnoredByName() {
                super("tea");
            }
        }
        @JsonIncludeProperties("total")
        class NotIncluded extends Fluent {
            NotIncluded() {
                super("tea");
            }
        }
        class Transient extends Total {
            private final transient String giftNote = "tea";

            public String giftNote() {
                return giftNote;
            }
        }
        class Internal extends Total {
            private final String giftNote = "tea";
        }
        record IgnoredByParent(@JsonIgnoreProperties("giftNote") List<Fluent> lines) {}

        var fluent = new Fluent("tea");
        for (Object payload : List.of(new Fluent(null), Map.of("customer", fluent), Map.of("other", fluent), new Annotated(), new Ignored(),
                new WithGetter(), new WrittenByAnother(), new IgnoredByName(), new NotIncluded(), new Transient(), new Internal(),
                new IgnoredByParent(List.of(fluent)))) {
            assertEquals(new JsonMapper().writeValueAsString(payload), stored(payload));
        }
    }
}
