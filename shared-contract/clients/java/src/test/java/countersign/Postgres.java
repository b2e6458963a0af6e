package countersign;

import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import org.springframework.util.FileSystemUtils;

/** A PostgreSQL server that a test may restart. It ends when its standard input closes. */
final class Postgres {
    private final Path folder = Files.createTempDirectory(Path.of("/var/tmp"), "countersign-java-");
    private final int port;
    private Process process;

    Postgres() throws IOException {
        try (var socket = new ServerSocket(0, 1, InetAddress.getLoopbackAddress())) {
            port = socket.getLocalPort();
        }
    }

    /** Returns the server's URL once it accepts connections. */
    URI start() throws Exception {
        Path url = folder.resolve("url");
        Path log = folder.resolve("log");
        Files.deleteIfExists(url);

        process = new ProcessBuilder("../xtask/services/postgres.sh", folder.toString(), String.valueOf(port))
                .redirectErrorStream(true).redirectOutput(log.toFile()).start();
        Database.waitUntil(() -> Files.exists(url) || !process.isAlive());

        assertTrue(process.isAlive(), Files.readString(log));
        return URI.create(Files.readString(url).strip());
    }

    void stop() throws Exception {
        process.getOutputStream().close();
        Database.waitUntil(() -> !process.isAlive());
    }

    void remove() throws Exception {
        stop();
        FileSystemUtils.deleteRecursively(folder);
    }
}
