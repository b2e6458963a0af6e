package countersign;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.net.JarURLConnection;
import java.net.URISyntaxException;
import java.net.URL;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import java.util.StringJoiner;
import java.util.jar.JarEntry;

/** The script that installs the schema {@code countersign}, for an application's own migrations. */
public final class Migrations {
    /** The build copies these files from the PostgreSQL adapter. Its {@code packaged/README.md} describes them. */
    private static final String ROOT = "countersign/sql/";
    private static final String TEMPLATE = "packaged/template.sql";

    private Migrations() {}

    /**
     * Migrates to this library's schema, which must have {@code version} or a later one. It leaves a database with a
     * still later schema as it is, and does nothing on another kind of database, such as H2.
     */
    public static void apply(Connection connection, int version) throws IOException, SQLException {
        if (!"PostgreSQL".equals(connection.getMetaData().getDatabaseProductName())) {
            return;
        }
        try (var statement = connection.createStatement()) {
            statement.setEscapeProcessing(false);
            statement.execute(script(version));
        }
    }

    private static String script(int version) throws IOException {
        var pairs = new StringJoiner(",\n");
        int current = 0;
        for (String file : files()) {
            if (!file.startsWith("packaged/")) {
                String name = file.substring(file.lastIndexOf('/') + 1, file.length() - ".sql".length());
                pairs.add("'" + name + "', $countersign_step$" + read(file) + "$countersign_step$");
                current = name.matches("[0-9]{4}_.*") ? Math.max(current, Integer.parseInt(name, 0, 4, 10)) : current;
            }
        }

        if (version > current) {
            throw new IllegalArgumentException(
                    "the countersign library has schema version " + current + ", not " + version + "; upgrade the library");
        }
        return read(TEMPLATE).replace("@FILES@", pairs.toString());
    }

    /** The paths of the SQL files below {@link #ROOT}, in a jar, a nested jar or a directory. */
    private static List<String> files() throws IOException {
        URL template = resource(TEMPLATE);
        if (template.openConnection() instanceof JarURLConnection jar) {
            // The class loader shares this JarFile, so it stays open.
            return jar.getJarFile().stream().map(JarEntry::getName)
                    .filter(name -> name.startsWith(ROOT) && name.endsWith(".sql"))
                    .map(name -> name.substring(ROOT.length())).toList();
        }

        try {
            Path root = Path.of(template.toURI()).getParent().getParent();
            try (var paths = Files.walk(root)) {
                return paths.map(path -> root.relativize(path).toString().replace('\\', '/'))
                        .filter(name -> name.endsWith(".sql")).toList();
            }
        } catch (URISyntaxException error) {
            throw new IOException(error);
        }
    }

    private static String read(String file) throws IOException {
        try (var stream = resource(file).openStream()) {
            return new String(stream.readAllBytes(), UTF_8);
        }
    }

    private static URL resource(String file) throws IOException {
        URL url = Migrations.class.getResource("/" + ROOT + file);
        if (url == null) {
            throw new IOException("the countersign library was built without its SQL files; build it in a complete"
                    + " checkout, or generate a SQL migration with `countersign migrate --sql flyway`");
        }
        return url;
    }
}
