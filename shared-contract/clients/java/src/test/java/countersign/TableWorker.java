package countersign;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.sun.net.httpserver.HttpServer;
import com.zaxxer.hikari.HikariDataSource;
import io.agroal.api.AgroalDataSource;
import io.agroal.api.configuration.supplier.AgroalDataSourceConfigurationSupplier;
import io.agroal.api.exceptionsorter.PostgreSQLExceptionSorter;
import io.opentelemetry.api.common.AttributeKey;
import io.opentelemetry.sdk.trace.data.SpanData;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetSocketAddress;
import java.net.URI;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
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
    private final Outbox outbox;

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

    private TableWorker(String kind) throws IOException, SQLException {
        this.kind = kind;
        // The JDK's directory stands for one without contracts.
        outbox = new Outbox(Path.of(variable("CONTRACTS").isEmpty() ? System.getProperty("java.home") + "/conf" : variable("CONTRACTS")));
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

    public static void main(String[] arguments) throws Exception {
        Thread worker = Thread.currentThread();
        var succeeded = new CompletableFuture<Boolean>();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            worker.interrupt();
            if (succeeded.join()) {
                Runtime.getRuntime().halt(0); // after SIGTERM, the status would be 143
            }
        }));

        try {
            new TableWorker(variable("MODE").isEmpty() ? arguments[0] : "jdbc").run();
            succeeded.complete(true);
        } finally {
            succeeded.complete(false);
        }
    }

    private static String variable(String name) {
        return System.getenv().getOrDefault(name, "");
    }

    private static Duration seconds(double count) {
        return Duration.ofMillis(Math.round(1000 * count));
    }

    private void run() throws IOException, SQLException {
        if (!variable("OTEL").isEmpty()) {
            new EndedSpans(TableWorker::print).register();
        }

        var inbox = new Inbox(variable("SUBSCRIPTION"));
        if (!variable("STOP_SECONDS").isEmpty()) {
            inbox = inbox.withStopLimit(seconds(Double.parseDouble(variable("STOP_SECONDS"))));
        }

        var handlers = new Handlers();
        if (!variable("CONTRACT").isEmpty()) {
            handlers = handlers.on(variable("CONTRACT"), this::handle);
        }
        if (!variable("OUTSIDE_CONTRACT").isEmpty()) {
            handlers = handlers.on(variable("OUTSIDE_CONTRACT"), Handlers.outsideTransaction(event -> handle(null, event)));
        }

        switch (variable("MODE")) {
            case "webhook" -> serve(inbox, handlers);
            case "test" -> test(inbox, handlers);
            default -> work(inbox, handlers);
        }
    }

    private void work(Inbox inbox, Handlers handlers) throws SQLException {
        int concurrency = Integer.parseInt(variable("CONCURRENCY"));
        switch (kind) {
            case "spring-jdbc" -> new SpringInbox(inbox, new JdbcTransactionManager(pool)).run(pool, handlers, concurrency);
            case "spring-jpa" -> new SpringInbox(inbox, jpa()).run(pool, handlers, concurrency);
            default -> inbox.run(pool, handlers, concurrency);
        }
    }

    /** The server's thread keeps the process alive. */
    private void serve(Inbox inbox, Handlers handlers) throws IOException {
        var server = HttpServer.create(new InetSocketAddress("127.0.0.1", Integer.parseInt(variable("PORT"))), 0, "/", exchange -> {
            try (exchange) {
                var response = inbox.handleWebhook(variable("SECRET"), exchange.getRequestHeaders(), exchange.getRequestBody().readAllBytes(), pool, handlers);
                byte[] text = response.text().getBytes(UTF_8);
                exchange.sendResponseHeaders(response.status(), text.length);
                exchange.getResponseBody().write(text);
            }
        });
        server.setExecutor(Executors.newVirtualThreadPerTaskExecutor());
        server.start();
        System.out.println("listening");
    }

    private void test(Inbox inbox, Handlers handlers) throws SQLException {
        var worker = variable("SCHEDULED").isEmpty() ? new TestWorker(handlers) : new TestWorker(handlers).scheduled();
        try (Connection connection = pool.getConnection()) {
            worker.runHandlers(inbox, connection).forEach(event -> System.out.println("applied " + event.event().aggregateId()));
        }
    }

    private static void print(SpanData span) {
        System.out.println("span " + String.join("|", span.getName(), span.getKind().name().toLowerCase(Locale.ROOT), span.getTraceId(),
                span.getSpanId(), span.getParentSpanContext().isValid() ? span.getParentSpanId() : "",
                Objects.toString(span.getAttributes().get(AttributeKey.stringKey("messaging.message.id")), ""),
                Objects.toString(span.getAttributes().get(AttributeKey.stringKey("error.type")), "")));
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

    /** The connection is null outside a transaction. */
    private void handle(Connection connection, TypedEvent<JsonNode> event) throws SQLException {
        String aggregate = event.aggregateId();
        execute(connection, "INSERT INTO effect (aggregate, sequence) VALUES ('%s', %d)".formatted(aggregate, event.received().sequence()));
        System.out.println("started " + aggregate);
        System.out.println("event %s attempt=%s trace=%s"
                .formatted(aggregate, Objects.toString(event.attempt(), ""), Objects.toString(event.received().traceparent(), "")));

        if (System.getenv("IGNORE_PAYLOADS") == null) {
            follow(event.payload(), connection, event);
        }
        System.out.println("finished " + aggregate);
    }

    private void follow(JsonNode steps, Connection connection, TypedEvent<JsonNode> event) throws SQLException {
        if (steps.has("sql")) {
            execute(connection, steps.get("sql").asString());
        }
        try {
            Thread.sleep(seconds(steps.path("sleep").asDouble(0)));
        } catch (InterruptedException cancellation) {
            System.out.println("cancelled " + event.aggregateId());
            throw new IllegalStateException(cancellation);
        }
        if (steps.has("block")) { // join ignores an interrupt
            new CompletableFuture<>().completeOnTimeout(null, seconds(steps.get("block").asDouble()).toMillis(), TimeUnit.MILLISECONDS).join();
        }
        if (steps.has("cause")) {
            append(connection, variable("CONTRACT"), steps.get("cause").asString(), event);
        }

        if (System.currentTimeMillis() / 1000.0 < steps.path("until").asDouble(0)) {
            throw new RetryLater(seconds(steps.path("later").asDouble(0)));
        }
        if (event.attempt() instanceof Integer attempt && attempt <= steps.path("fail_attempts").asInt(0)) {
            throw new IllegalStateException("an early attempt");
        }
        if (steps.path("fail").asString("").equals("ours")) {
            append(connection, "no.such.contract", "a", event);
        }
        fail(steps.path("fail").asString(""));
    }

    private void append(Connection connection, String contract, String aggregate, TypedEvent<JsonNode> cause) throws SQLException {
        if (connection != null) {
            outbox.causedBy(cause).append(connection, contract, aggregate, "{}");
            return;
        }

        try (Connection own = pool.getConnection()) {
            own.setAutoCommit(false);
            append(own, contract, aggregate, cause);
            own.commit();
        }
    }

    private void execute(Connection connection, String sql) throws SQLException {
        if (connection == null) {
            return;
        }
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
            case "reject" -> throw new Reject("bounced secret");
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
