package countersign;

import java.lang.System.Logger.Level;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.regex.Matcher;
import javax.sql.DataSource;
import org.postgresql.PGConnection;
import tools.jackson.databind.JsonNode;

/** The start-up check of a set of handlers. A failure of the check itself refuses nothing. */
final class HandlerCheck {
    private static final System.Logger LOG = System.getLogger("countersign");
    /** A schema with only receipts lacks the function. */
    private static final String CAN_LIST_SCHEMAS = "SELECT to_regprocedure('countersign.published_schemas(json)')";

    /** Returns JSON Schemas by names such as shop.order.placed.v1. One that was not asked for is JSON's null. */
    private interface Schemas {
        Map<String, JsonNode> read() throws SQLException;
    }

    private HandlerCheck() {}

    /** {@code contracts} may be null. */
    static void run(Connection connection, Handlers handlers, Outbox contracts) {
        run(handlers, contracts, () -> published(connection, handlers));
    }

    static void run(DataSource dataSource, Handlers handlers, Outbox contracts) {
        run(handlers, contracts, () -> {
            try (Connection connection = dataSource.getConnection()) {
                return published(connection, handlers);
            }
        });
    }

    private static void run(Handlers handlers, Outbox contracts, Schemas published) {
        handlers.requireHandlers();
        Map<String, JsonNode> known = new HashMap<>(contracts == null ? Map.of() : contracts.schemas());
        List<String> findings = new ArrayList<>();

        try {
            published.read().forEach(known::putIfAbsent);
            findings.addAll(nameFindings(handlers, known));
        } catch (SQLException | RuntimeException error) {
            warnOfUnreadSchemas(error);
        }

        findings.addAll(modelFindings(handlers, known));
        refuse(findings);
    }

    /**
     * Accepts an unknown contract, which a deploy may be about to publish.
     *
     * @throws SQLException if the database does not answer
     */
    static void runForWorker(Handlers handlers, Connection connection) throws SQLException {
        Map<String, JsonNode> published = Map.of();
        try {
            published = published(connection, handlers);
        } catch (SQLException | RuntimeException error) {
            Transactions.queryWithoutBegin(connection, CAN_LIST_SCHEMAS);
            warnOfUnreadSchemas(error);
        }

        refuse(modelFindings(handlers, published));
    }

    private static Map<String, JsonNode> published(Connection connection, Handlers handlers) throws SQLException {
        Map<String, JsonNode> schemas = new HashMap<>();
        if (Transactions.queryWithoutBegin(connection, CAN_LIST_SCHEMAS) != null) {
            String names = connection.unwrap(PGConnection.class).escapeLiteral(Json.MAPPER.writeValueAsString(handlers.contracts()));
            Json.parse(Transactions.queryWithoutBegin(connection, "SELECT countersign.published_schemas('" + names + "')"))
                    .forEachEntry(schemas::put);
        }
        return schemas;
    }

    private static List<String> nameFindings(Handlers handlers, Map<String, JsonNode> known) {
        List<String> contracts = known.keySet().stream().map(ContractsDirectory.STEM::matcher).filter(Matcher::matches).map(stem -> stem.group(1)).toList();

        return handlers.ownContracts().stream().filter(name -> !contracts.isEmpty() && !contracts.contains(name))
                .map(name -> name + ": no such contract is published or given, so its handler may never run; correct the name, or call"
                        + " external(\"" + name + "\") on the handlers if the contract is another team's").toList();
    }

    private static List<String> modelFindings(Handlers handlers, Map<String, JsonNode> known) {
        List<String> findings = new ArrayList<>();
        for (EventType<?> type : handlers.checkedTypes()) {
            String name = type.contract() + ".v" + type.version();
            try {
                SchemaView schema = known.containsKey(name) ? new SchemaView(known.get(name)) : SchemaView.UNKNOWN;
                handlers.reader().check(type.model(), schema).forEach(finding ->
                        findings.add(name + ", " + finding + ". To keep the model, call unchecked with its event type on the handlers"));
            } catch (RuntimeException error) {
                LOG.log(Level.WARNING, "the model of " + name + " is not checked: " + error);
            }
        }
        return findings;
    }

    private static void warnOfUnreadSchemas(Exception error) {
        LOG.log(Level.WARNING, "cannot read the published contracts, so the handlers are not checked against them: " + error);
    }

    private static void refuse(List<String> findings) {
        if (!findings.isEmpty()) {
            throw new HandlerMismatch(List.copyOf(findings));
        }
    }
}
