package countersign;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.ByteArrayOutputStream;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import javax.tools.ToolProvider;
import liquibase.Scope;
import liquibase.command.CommandScope;
import liquibase.resource.DirectoryResourceAccessor;
import org.flywaydb.core.Flyway;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** The output of {@code migrate --sql} in Flyway and Liquibase, the script in the jar, and a test database's setup. */
class MigrationsTest {
    private static final String STATE = """
            SELECT (SELECT array_agg((version, description, checksum) ORDER BY version) FROM countersign.migration)::text
                || source_digest || catalog_digest FROM countersign.installation""";
    private static final String VERSION = "SELECT max(version) FROM countersign.migration";
    private static final String EVENTS =
            "SELECT array_agg(envelope_sha256 ORDER BY position)::text FROM countersign.outbox_event";

    private static final String CHANGELOG = """
            databaseChangeLog:
              - changeSet:
                  id: countersign-1
                  author: shop
                  changes:
                    - sqlFile:
                        path: countersign-1.sql
                        splitStatements: false
            """;

    @Test
    void liquibaseInstallsPlainSqlWithoutSplittingIt(@TempDir Path directory) throws Exception {
        System.setProperty("liquibase.analytics.enabled", "false"); // it would report its usage over the network
        try (var database = new Database(directory, Database.PROFILE + "destinations.shop.topic = 'shop'")) {
            String expected = database.jdbc.queryForObject(STATE, String.class);
            database.jdbc.execute("DROP SCHEMA countersign CASCADE");
            var generate = database.command("migrate --sql").redirectOutput(directory.resolve("countersign-1.sql").toFile());
            assertEquals(0, generate.start().waitFor());
            Files.writeString(directory.resolve("changelog.yaml"), CHANGELOG);
            Scope.child(Scope.Attr.resourceAccessor, new DirectoryResourceAccessor(directory), () -> new CommandScope("update")
                    .addArgumentValue("url", database.url()).addArgumentValue("changelogFile", "changelog.yaml").execute());
            assertEquals(expected, database.jdbc.queryForObject(STATE, String.class));
        }
        assertTrue(Files.readString(Path.of("../docs/guides/development.md")).contains(CHANGELOG));
    }

    @Test
    void installsWhatTheBinaryDoesAndSkipsH2(@TempDir Path directory) throws Exception {
        try (var database = new Database(directory, Database.PROFILE + "destinations.shop.topic = 'shop'")) {
            String expected = database.jdbc.queryForObject(STATE, String.class);
            int version = database.jdbc.queryForObject(VERSION, Integer.class);
            database.jdbc.execute("DROP SCHEMA countersign CASCADE; DROP TABLE orders");

            try (var loader = compile(directory, List.of(generate(database, 7)))) {
                var h2 = Flyway.configure(loader).dataSource("jdbc:h2:mem:migrations;MODE=PostgreSQL", "sa", "");
                assertEquals("7.1", h2.load().migrate().targetSchemaVersion);
                assertEquals("7.1", Flyway.configure(loader).dataSource(database.pool).load().migrate().targetSchemaVersion);
            }
            assertEquals(expected, database.jdbc.queryForObject(STATE, String.class));

            database.jdbc.execute("DROP SCHEMA countersign CASCADE");
            URL jar = Path.of(System.getProperty("countersign.jar")).toUri().toURL();
            try (var loader = new URLClassLoader(new URL[] {jar}, ClassLoader.getPlatformClassLoader());
                    var connection = database.pool.getConnection()) {
                var packaged = loader.loadClass(Migrations.class.getName());
                packaged.getMethod("apply", Connection.class, int.class).invoke(null, connection, version);
                var error = assertThrows(IllegalArgumentException.class, () -> Migrations.apply(connection, version + 1));
                assertTrue(error.getMessage().contains("upgrade the library"), error.getMessage());
            }
            assertEquals(expected, database.jdbc.queryForObject(STATE, String.class));

            Files.writeString(database.contracts.resolve("shop.order.placed.v1.schema.json"), Database.SCHEMA);
            try (var connection = database.pool.getConnection()) {
                var error = assertThrows(SQLException.class, () -> TestDatabase.prepare(connection, database.contracts));
                assertTrue(error.getMessage().contains("shop.order.placed.v1.toml is missing"), error.getMessage());
                Files.writeString(
                        database.contracts.resolve("shop.order.placed.v1.toml"), "destination = 'shop'\naggregate = 'order'");
                connection.setAutoCommit(false);
                for (int test = 0; test < 2; test++) {
                    TestDatabase.prepare(connection, database.contracts);
                    new Outbox(database.contracts).append(connection, "shop.order.placed", "a", 1, "{}");
                    connection.commit();
                }
            }
            assertEquals(1, database.jdbc.queryForObject("SELECT count(*) FROM countersign.outbox_event", Integer.class));

            var migrate = database.command("migrate");
            migrate.environment().put("DATABASE_URL", database.url());
            Database.succeed(migrate);
        }
    }

    /** The project has a migration file of each release. A release's database has applied the files up to its own. */
    @Test
    @Tag("extended")
    void runsTheFilesOfThreeReleasesOnAnEmptyDatabaseAndOnTheirOwn(@TempDir Path directory) throws Exception {
        record Release(String commit, int schemaVersion) {}
        var releases = List.of(new Release("f728c0b8", 35), new Release("74346a99", 68), new Release("6105b3ce", 77));

        try (var database = new Database(directory, Database.PROFILE + "destinations.shop.topic = 'shop'")) {
            String current = database.jdbc.queryForObject(STATE, String.class);
            database.jdbc.execute("DROP TABLE orders");
            var sources = new ArrayList<Path>();
            for (var release : releases) {
                Path source = generate(database, sources.size() + 1);
                String call = "getConnection(), " + release.schemaVersion() + ")";
                sources.add(Files.writeString(source, Files.readString(source).replaceAll("getConnection\\(\\), \\d+\\)", call)));
            }

            for (int applied = 0; applied <= releases.size(); applied++) {
                database.jdbc.execute("DROP SCHEMA countersign CASCADE; DROP TABLE IF EXISTS flyway_schema_history");
                String events = applied == 0 ? null : restore(database, releases.get(applied - 1).commit());

                migrate(database, sources, applied);
                if (applied == releases.size()) {
                    // No file was left to apply, so the upgrade needs a new one.
                    assertEquals(77, database.jdbc.queryForObject(VERSION, Integer.class));
                    sources.add(generate(database, applied + 1));
                    migrate(database, sources, applied);
                }

                assertEquals(current, database.jdbc.queryForObject(STATE, String.class));
                assertEquals(events, database.jdbc.queryForObject(EVENTS, String.class));
            }
        }
    }

    /** Loads a release's database, and returns its events. */
    private static String restore(Database database, String commit) throws Exception {
        String archive = "../app-bootstrap/tests/compat/fixtures/" + commit + ".tar.gz";
        var tar = new ProcessBuilder("tar", "-xzOf", archive, "./postgres/dump.sql");
        var psql = new ProcessBuilder("psql", "-Xq", "-v", "ON_ERROR_STOP=1", database.url().substring("jdbc:".length()))
                .redirectOutput(ProcessBuilder.Redirect.DISCARD).redirectError(ProcessBuilder.Redirect.INHERIT);
        for (Process process : ProcessBuilder.startPipeline(List.of(tar, psql))) {
            assertEquals(0, process.waitFor());
        }
        return database.jdbc.queryForObject(EVENTS, String.class);
    }

    /** Runs Flyway as if it had applied that many of the files already. */
    private static void migrate(Database database, List<Path> sources, int applied) throws Exception {
        try (var loader = compile(database.directory, sources)) {
            var flyway = Flyway.configure(loader).dataSource(database.pool).baselineVersion(applied + ".1").load();
            flyway.baseline();
            flyway.migrate();
        }
    }

    /** Writes the Java migration that follows Flyway's version {@code after}. */
    private static Path generate(Database database, int after) throws Exception {
        Path source = database.directory.resolve("V" + after + "_1__Countersign.java");
        var generate = database.command("migrate --sql flyway-java --after " + after).redirectOutput(source.toFile());
        assertEquals(0, generate.start().waitFor());
        return source;
    }

    private static URLClassLoader compile(Path directory, List<Path> sources) throws Exception {
        Path classes = Files.createTempDirectory(directory, "classes");
        var arguments = new ArrayList<>(List.of("-proc:none", "-d", classes.toString()));
        sources.forEach(source -> arguments.add(source.toString()));

        var errors = new ByteArrayOutputStream();
        int status = ToolProvider.getSystemJavaCompiler().run(null, errors, errors, arguments.toArray(String[]::new));
        assertEquals(0, status, errors.toString());
        return new URLClassLoader(new URL[] {classes.toUri().toURL()}, MigrationsTest.class.getClassLoader());
    }
}
