package countersign;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.regex.Pattern;
import org.postgresql.util.PSQLException;

/** Appends several events in one statement. */
final class AppendBatch {
    private static final String APPEND_MANY = "SELECT array_to_string(countersign.append_many(?::json), ',')";
    private static final Pattern REJECTED_INDEX = Pattern.compile("the event at index (\\d+)");

    private AppendBatch() {}

    /** Returns the events' ids. */
    static List<String> run(Connection connection, List<NewEvent> events) throws SQLException {
        String batch = Json.MAPPER.writeValueAsString(validate(events).stream().map(AppendCall.Valid::members).toList());
        try {
            String ids = Transactions.query(connection, APPEND_MANY, batch);
            return ids.isEmpty() ? List.of() : List.of(ids.split(","));
        } catch (PSQLException error) {
            var position = REJECTED_INDEX.matcher(error.getMessage());
            if (Outbox.REFUSED.equals(error.getSQLState()) && position.find()) {
                int index = Integer.parseInt(position.group(1));
                List<String> findings = error.getServerErrorMessage().getDetail().lines().toList();
                throw new Refused(events.get(index).contract, findings, index, error.getServerErrorMessage().getHint());
            }
            throw error;
        }
    }

    /** Returns a call for each event, or rejects the first invalid one. */
    static List<AppendCall.Valid> validate(List<NewEvent> events) throws Refused {
        List<AppendCall.Valid> calls = new ArrayList<>();
        for (NewEvent event : events) {
            switch (AppendCall.of(event)) {
                case AppendCall.Invalid invalid -> throw invalid.toRefused(event.contract, calls.size());
                case AppendCall.Valid valid -> {
                    // PostgreSQL's error for this character would quote part of the batch.
                    List<String> findings = valid.members().entrySet().stream().filter(member -> member.getValue().toString().contains("\0"))
                            .map(member -> member.getKey() + ": must not contain a NUL character").toList();
                    if (!findings.isEmpty()) {
                        throw new Refused(event.contract, findings, calls.size(), null);
                    }
                    calls.add(valid);
                }
            }
        }
        return calls;
    }
}
