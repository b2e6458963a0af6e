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
import javax.tools.ToolProvider;
import liquibase.Scope;
import liquibase.command.CommandScope;
import liquibase.resource.DirectoryResourceAccessor;
import org.flywaydb.core.Flyway;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** The output of {@code migrate --sql} in Flyway and Liquibase, the script in the jar, and a test database's setup. */
class MigrationsTest {
    private static final String STATE = """
            SELECT (SELECT array_agg((version, description, checksum) ORDER BY version) FROM countersign.migration)::text
                || source_digest || catalog_digest FROM countersign.installation""";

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
            int version = database.jdbc.queryForObject("SELECT max(version) FROM countersign.migration", Integer.class);
            database.jdbc.execute("DROP SCHEMA countersign CASCADE; DROP TABLE orders");

            Path source = directory.resolve("V7_1__Countersign.java"), classes = directory.resolve("classes");
            var generate = database.command("migrate --sql flyway-java --after 7").redirectOutput(source.toFile());
            assertEquals(0, generate.start().waitFor());
            Files.createDirectory(classes);
            var errors = new ByteArrayOutputStream();
            int status = ToolProvider.getSystemJavaCompiler()
                    .run(null, errors, errors, "-proc:none", "-d", classes.toString(), source.toString());
            assertEquals(0, status, errors.toString());
            try (var loader = new URLClassLoader(new URL[] {classes.toUri().toURL()}, getClass().getClassLoader())) {
                var h2 = Flyway.configure(loader).dataSource("jdbc:h2:mem:migrations;MODE=PostgreSQL", "sa", "");
                assertEquals("7.1", h2.load().migrate().targetSchemaVersion);
                assertEquals("7.1", Flyway.configure(loader).dataSource(database.pool).load().migrate().targetSchemaVersion);
            }
            assertEquals(expected, database.jdbc.queryForObject(STATE, String.class));

            database.jdbc.execute("DROP SCHEMA countersign CASCADE");
            URL jar = Path.of("clients/java/target/countersign-0.1.0.jar").toUri().toURL();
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
}
