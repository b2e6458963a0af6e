package countersign;

import com.zaxxer.hikari.HikariDataSource;
import io.agroal.api.AgroalDataSource;
import io.agroal.api.configuration.supplier.AgroalDataSourceConfigurationSupplier;
import io.agroal.api.exceptionsorter.PostgreSQLExceptionSorter;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.URI;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import javax.sql.DataSource;
import org.hibernate.jpa.HibernatePersistenceProvider;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.persistenceunit.PersistenceManagedTypes;
import org.springframework.orm.jpa.vendor.HibernateJpaDialect;
import org.springframework.transaction.PlatformTransactionManager;
import tools.jackson.databind.JsonNode;

/** The worker that app-bootstrap/tests/workers/README.md describes. Its argument is the kind of connection. */
final class TableWorker {
    private final String kind;
    private final DataSource pool;

    private static final class InnerCause extends Exception {
        InnerCause() {
            super("inner secret");
        }
    }

    private static final class Unprintable extends RuntimeException {
        @Override
        public String getMessage() {
            throw new IllegalStateException();
        }
    }

    /** Neither an Exception nor an Error. */
    private static final class Odd extends Throwable {
        @Override
        public Throwable getCause() {
            throw new IllegalStateException();
        }

        @Override
        public StackTraceElement[] getStackTrace() {
            return null;
        }
    }

    private TableWorker(String kind) throws SQLException {
        this.kind = kind;
        var address = URI.create(System.getenv("DATABASE_URL"));
        String url = "jdbc:postgresql://%s:%d%s?user=%s".formatted(
                address.getHost(), address.getPort(), address.getPath(), address.getUserInfo().replace(":", "&password="));
        int size = Integer.parseInt(System.getenv("POOL"));

        if (kind.equals("agroal")) {
            pool = AgroalDataSource.from(new AgroalDataSourceConfigurationSupplier().connectionPoolConfiguration(
                    settings -> settings.maxSize(size).exceptionSorter(new PostgreSQLExceptionSorter()) // as in Quarkus
                            .connectionFactoryConfiguration(factory -> factory.jdbcUrl(url))));
        } else {
            var hikari = new HikariDataSource();
            hikari.setJdbcUrl(url);
            hikari.setMaximumPoolSize(size);
            pool = hikari;
        }
    }

    public static void main(String[] arguments) throws SQLException {
        Thread worker = Thread.currentThread();
        var stopped = new CompletableFuture<Void>();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> { worker.interrupt(); stopped.join(); }));
        try {
            new TableWorker(arguments[0]).run();
        } finally {
            stopped.complete(null);
        }
    }

    private void run() throws SQLException {
        var inbox = new Inbox(System.getenv("SUBSCRIPTION"));
        var handlers = new Handlers().on(System.getenv("CONTRACT"), this::handle);
        int concurrency = Integer.parseInt(System.getenv("CONCURRENCY"));

        switch (kind) {
            case "spring-jdbc" -> new SpringInbox(inbox, new JdbcTransactionManager(pool)).run(pool, handlers, concurrency);
            case "spring-jpa" -> new SpringInbox(inbox, jpa()).run(pool, handlers, concurrency);
            default -> inbox.run(pool, handlers, concurrency);
        }
    }

    private PlatformTransactionManager jpa() {
        var factory = new LocalContainerEntityManagerFactoryBean();
        factory.setDataSource(pool);
        factory.setPersistenceProvider(new HibernatePersistenceProvider());
        factory.setJpaDialect(new HibernateJpaDialect());
        factory.setManagedTypes(PersistenceManagedTypes.of());
        factory.setJpaPropertyMap(Map.of("jakarta.persistence.validation.mode", "none"));
        factory.afterPropertiesSet();
        return new JpaTransactionManager(factory.getObject());
    }

    private void handle(Connection connection, TypedEvent<JsonNode> event) throws SQLException {
        execute(connection, "INSERT INTO effect (aggregate, sequence) VALUES ('%s', %d)"
                .formatted(event.aggregateId(), event.received().sequence()));
        System.out.println("started " + event.aggregateId());
        if (System.getenv("IGNORE_PAYLOADS") != null) {
            return;
        }

        JsonNode steps = event.payload();
        if (steps.has("sql")) {
            execute(connection, steps.get("sql").asString());
        }
        try {
            Thread.sleep(Math.round(1000 * (steps.path("sleep").asDouble(0) + steps.path("block").asDouble(0))));
        } catch (InterruptedException timeout) {
            throw new IllegalStateException(timeout);
        }
        fail(steps.path("fail").asString(""));
    }

    private void execute(Connection connection, String sql) throws SQLException {
        if (kind.startsWith("spring")) {
            new JdbcTemplate(pool).execute(sql);
            return;
        }
        try (var statement = connection.createStatement()) {
            statement.execute(sql);
        }
    }

    private static void fail(String kind) {
        switch (kind) {
            case "crash" -> Runtime.getRuntime().halt(137);
            case "wrapped" -> throw new IllegalStateException("outer secret", new InnerCause());
            case "cyclic" -> {
                var outer = new IOException();
                var inner = new UncheckedIOException(outer);
                outer.initCause(inner);
                throw inner;
            }
            case "unprintable" -> throw new Unprintable();
            case "exit" -> throw new StackOverflowError();
            case "odd" -> TableWorker.<RuntimeException>throwUnchecked(new Odd());
            default -> { }
        }
    }

    @SuppressWarnings("unchecked")
    private static <E extends Throwable> void throwUnchecked(Throwable error) throws E {
        throw (E) error;
    }
}
