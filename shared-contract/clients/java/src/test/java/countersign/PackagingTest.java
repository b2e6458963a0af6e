package countersign;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import countersign.Shop.Placed;
import java.io.File;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import java.util.Map;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.transaction.support.TransactionTemplate;
import tools.jackson.databind.JsonNode;

/** The jar, the guide, the test helper and schema identity. Tests run in shared-contract. */
class PackagingTest {
    /** Also shows that a reformatted schema is the published contract. */
    @Test
    void theJarWorksOutsideTheCheckoutWithoutFrameworks(@TempDir Path directory) throws Exception {
        Path jar = Files.copy(Path.of(System.getProperty("countersign.jar")), directory.resolve("client.jar"));
        String dependencies = Stream.of(System.getProperty("java.class.path").split(File.pathSeparator))
                .filter(Pattern.compile("/(networknt|ethlo|tools/jackson|jackson-annotations|snakeyaml|slf4j|postgresql)/")
                        .asPredicate())
                .collect(Collectors.joining(File.pathSeparator));
        Files.writeString(directory.resolve("Main.java"), """
                import countersign.*;
                public class Main {
                    public static void main(String[] arguments) throws Exception {
                        var connection = java.sql.DriverManager.getConnection(System.getenv("URL"));
                        var outbox = new Outbox(java.nio.file.Path.of("contracts"));
                        new Inbox("billing").handle(connection, new Event("e-1", new byte[0]),
                                open -> outbox.append(open, "shop.order.placed", "a", java.util.Map.of("total", 7)));
                        // Dependency injection and mocking frameworks inspect these classes.
                        Inbox.class.getDeclaredMethods();
                        Outbox.class.getDeclaredMethods();
                        try {
                            new Inbox("billing").receive(new org.postgresql.ds.PGSimpleDataSource(), null);
                        } catch (IllegalArgumentException error) {
                            System.exit(error.getMessage().contains("Connection of PostgreSQL's JDBC driver") ? 0 : 1);
                        }
                        System.exit(1);
                    }
                }
                """);
        try (var database = Database.withContract(directory)) {
            Files.writeString(database.contracts.resolve("shop.order.placed.v1.schema.json"),
                    "\uFEFF" + Json.parse(Database.SCHEMA).toPrettyString());
            var java = new ProcessBuilder(System.getProperty("java.home") + "/bin/java", "-XX:TieredStopAtLevel=1",
                    "-cp", jar + File.pathSeparator + dependencies, "Main.java").directory(directory.toFile());
            java.environment().put("URL", database.url());
            Database.succeed(java);
            database.assertCommitted(List.of(), List.of(7));
        }
    }

    @ParameterizedTest
    @CsvSource({
        "clients/java/pom.xml, <version>%s<", "clients/java/test-quarkus/pom.xml, <version>%s<",
        "frameworks/micronaut/pom.xml, <version>%s<", "clients/recipes.sh, <version>%s<",
        "clients/java/README.md, countersign:%s`", "../docs/guides/java.md, countersign:%s`",
        "clients/go/test/go.mod, countersign v%s", "../docs/guides/go.md, countersign v%s",
        "clients/go/README.md, countersign@v%s", "clients/recipes.sh, countersign@v%s"})
    void theJavaAndGoClientsHaveTheVersionOfTheRelease(Path file, String declaration) throws Exception {
        String version = Pattern.compile("(?m)^version = \"(.+)\"").matcher(Files.readString(Path.of("../Cargo.toml")))
                .results().findFirst().orElseThrow().group(1);

        assertTrue(Files.readString(file).contains(declaration.formatted(version)), file + " does not name " + version);
    }

    @Test
    void aSchemaThatIsNotUtf8IsNamedWithTheRemedy(@TempDir Path contracts) throws Exception {
        Path file = Files.writeString(contracts.resolve("a.b.v1.schema.json"), "{}", StandardCharsets.UTF_16);
        var error = assertThrows(IOException.class, () -> new Outbox(contracts));
        assertEquals(file + ": not valid UTF-8; save the file as UTF-8", error.getMessage());
    }

    @Test
    void schemaIdentityMatchesTheGoldenVectors() throws Exception {
        JsonNode vectors = Json.parse(Files.readString(Path.of("golden/schema-identity.json")));
        assertFalse(vectors.isEmpty());
        for (JsonNode vector : vectors) {
            for (JsonNode text : vector.get("texts")) {
                assertEquals(vector.get("json_sha256").asString(), Json.sha256(Json.parse(text.asString())));
            }
        }
    }

    @Test
    void recordsWithoutADatabase() throws Exception {
        var recording = new RecordingOutbox(Path.of("messaging/contracts"));
        Outbox outbox = recording.outbox();
        outbox.version(2).append((DataSource) null, "shop.order.placed", "order-1", new Placed(42));
        assertEquals(42, recording.events().get(0).payload().get("total").asInt());

        Connection none = null;
        var refused = assertThrows(Refused.class, () -> outbox.version(2).append(none, "shop.order.placed", "a", "{}"));
        assertEquals(List.of("payload/total: required"), refused.findings);
        assertEquals("e-1", outbox.version(2).eventId("e-1").append(none, "shop.order.placed", "a", 3, new Placed(1)));
        assertEquals(2, recording.events().size());
        assertEquals(3, recording.events().get(1).sequence());
        assertEquals(2, recording.events().get(1).options().get("version"));
    }

    @Test
    void recordsABatchOfTheNewestVersion() throws Exception {
        var recording = new RecordingOutbox(Path.of("messaging/contracts"));
        Outbox outbox = recording.outbox().newestVersion();
        DataSource dataSource = null;
        List<String> ids = outbox.appendMany(dataSource, List.of(
                outbox.event("shop.order.placed", "order-1", new Placed(42)),
                outbox.tenantId("acme").event("shop.order.placed", "order-2", new Placed(7))));
        assertEquals(ids, recording.events().stream().map(RecordingOutbox.RecordedEvent::id).toList());
        assertEquals(Map.of("version", 2, "event_index", 0, "tenant_id", "acme"), recording.events().get(1).options());

        var events = List.of(outbox.event("shop.order.placed", "a", new Placed(1)),
                outbox.version(1).event("shop.order.placed", "a", new Placed(1)));
        assertEquals(1, assertThrows(Refused.class, () -> outbox.appendMany((Connection) null, events)).index);
        assertEquals(2, recording.events().size());
    }

    @Test
    void namesAnotherDatabase() throws Exception {
        var outbox = new Outbox(Path.of("messaging/contracts"));
        var h2 = new DriverManagerDataSource("jdbc:h2:mem:");
        var transactions = new TransactionTemplate(new DataSourceTransactionManager(h2));
        var error = assertThrows(DataAccessException.class, () -> transactions.execute(
                status -> outbox.version(2).append(h2, "shop.order.placed", "a", new Placed(1))));
        assertTrue(error.getMessage().matches(".*this one is to H2.*RecordingOutbox.*"), error.getMessage());
    }

    @Test
    void anUnrecognizedHandleGivesTheSupportedOnes() throws Exception {
        var outbox = new Outbox(Path.of("messaging/contracts")).version(2);
        try (Connection h2 = new DriverManagerDataSource("jdbc:h2:mem:").getConnection()) {
            for (Exception error : List.of(
                    assertThrows(SQLException.class, () -> outbox.append(h2, "shop.order.placed", "a", new Placed(1))),
                    assertThrows(NullPointerException.class, () -> outbox.appendMany((Connection) null, List.of())))) {
                assertTrue(error.getMessage().matches(".*Connection of PostgreSQL.*DataSource.*"), error.getMessage());
            }
        }
    }

    @ParameterizedTest
    @CsvSource({"java.md, src/test, 30", "quarkus.md, test-quarkus/src, 8"})
    void guideExamplesAreShortAndComeFromTheTests(String guide, String directory, int count) throws Exception {
        var sources = new StringBuilder();
        try (var files = Files.walk(Path.of("clients/java", directory))) {
            for (Path file : files.filter(Files::isRegularFile).toList()) {
                sources.append(Files.readString(file));
            }
        }

        String tests = sources.toString().replaceAll("\\s+", " ");
        List<String> examples = Pattern.compile("```(?:java|kotlin|properties)\n(.*?)\n```", Pattern.DOTALL)
                .matcher(Files.readString(Path.of("../docs/guides", guide))).results().map(m -> m.group(1)).toList();
        assertEquals(count, examples.size());
        for (String example : examples) {
            int limit = example.contains("Record") || example.contains("Kafka") ? 30 : 10; // the Kafka recipes are longer
            assertTrue(example.lines().count() <= limit && tests.contains(example.replaceAll("\\s+", " ")), example);
        }
    }
}
