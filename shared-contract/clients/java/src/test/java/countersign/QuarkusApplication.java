package countersign;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse.BodyHandlers;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Map;
import java.util.regex.Pattern;

/** A process of the application in test-quarkus, which test-extended.sh builds. */
final class QuarkusApplication {
    private static final Path TARGET = Path.of("clients/java/test-quarkus/target").toAbsolutePath();
    private static final Pattern LISTENING = Pattern.compile("Listening on: (http://127.0.0.1:\\d+)\\s");

    private final Path log = Files.createTempFile(TARGET, "application-", ".log");
    private final Process process;

    /** The topic also names the consumer group. A static member takes its partitions back at once after a kill. */
    QuarkusApplication(Database database, String topic) throws IOException {
        var command = new ProcessBuilder(System.getProperty("java.home") + "/bin/java", "-XX:TieredStopAtLevel=1",
                "-Dquarkus.http.port=0",
                "-Dkafka.bootstrap.servers=" + System.getenv("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP"),
                "-Dmp.messaging.incoming.orders.topic=" + topic,
                "-Dmp.messaging.incoming.orders.group.id=" + topic,
                "-Dmp.messaging.incoming.orders.group.instance.id=only",
                "-jar", TARGET.resolve("quarkus-app/quarkus-run.jar").toString());
        command.environment().putAll(Map.of(
                "QUARKUS_DATASOURCE_JDBC_URL", database.pool.getJdbcUrl(),
                "QUARKUS_DATASOURCE_USERNAME", database.pool.getUsername(),
                "QUARKUS_DATASOURCE_PASSWORD", database.pool.getPassword()));

        process = command.directory(database.directory.resolve("sample").toFile())
                .redirectErrorStream(true).redirectOutput(log.toFile()).start();
    }

    String log() throws IOException {
        assertTrue(process.isAlive(), "the application has exited; see " + log);
        return new String(Files.readAllBytes(log), UTF_8);
    }

    String logAtExit() throws Exception {
        try {
            Database.waitUntil(() -> !process.isAlive());
            return Files.readString(log);
        } finally {
            kill();
        }
    }

    /** Returns the response's status. */
    int post(String path) throws Exception {
        Database.waitUntil(() -> LISTENING.matcher(log()).find());
        String origin = LISTENING.matcher(log()).results().findFirst().orElseThrow().group(1);

        var request = HttpRequest.newBuilder(URI.create(origin + path)).timeout(Duration.ofMinutes(2)).POST(BodyPublishers.noBody());
        return HttpClient.newHttpClient().send(request.build(), BodyHandlers.discarding()).statusCode();
    }

    void kill() throws InterruptedException {
        process.destroyForcibly().waitFor();
    }
}
