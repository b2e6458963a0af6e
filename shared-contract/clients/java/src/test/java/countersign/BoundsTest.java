package countersign;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.DynamicTest.dynamicTest;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import java.util.stream.Stream;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.TestFactory;
import org.junit.jupiter.api.io.TempDir;
import tools.jackson.databind.JsonNode;

/** Payloads that are expensive to validate, from the table that all clients share. */
class BoundsTest {
    @TestFactory
    Stream<DynamicTest> validationIsBounded(@TempDir Path directory) throws IOException {
        JsonNode table = Json.parse(Files.readString(Path.of("golden/bounds.json")));
        return table.get("cases").valueStream().map(one -> dynamicTest(one.get("name").asString(), () -> {
            JsonNode schema = table.get("schemas").get(one.get("schema").asString());
            Files.writeString(directory.resolve("test.v1.schema.json"), schema.toString());
            List<String> findings = findingsOf(directory, one.get("value"));
            String context = one.get("name") + ": " + findings;
            assertEquals(one.get("valid").asBoolean(), findings.isEmpty(), context);
            assertTrue(findings.size() <= 20, context);
            boolean tooComplex = one.path("too_complex_in").valueStream().anyMatch(in -> in.asString().equals("java"));
            for (String finding : findings) {
                assertTrue(finding.startsWith("payload/value"), context);
                assertEquals(tooComplex, finding.contains("too complex"), context);
            }
        }));
    }

    private static List<String> findingsOf(Path contracts, JsonNode parts) throws IOException, SQLException {
        StringBuilder payload = new StringBuilder("{\"value\":");
        for (JsonNode part : parts) {
            for (int index = 0; index < part.get(1).asInt(); index++) {
                payload.append(part.get(0).asString().replace("#", Integer.toString(index)));
            }
        }
        try {
            new RecordingOutbox(contracts).outbox().append((Connection) null, "test", "1", payload + "}");
            return List.of();
        } catch (Refused refused) {
            return refused.findings;
        }
    }
}
