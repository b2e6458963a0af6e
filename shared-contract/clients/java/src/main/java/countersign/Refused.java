package countersign;

import java.sql.SQLException;
import java.util.List;

/** The event failed validation. The transaction can no longer commit. */
public final class Refused extends SQLException {
    private static final long serialVersionUID = 1;

    /** Up to 20 offending fields and rules, without payload values. */
    public final List<String> findings;

    /** The event's position in the argument of {@link Outbox#appendMany}; -1 after a single append. */
    public final int index;

    /** If the payload has undeclared fields, names them and the contract version; otherwise null. */
    public final String hint;

    /** {@code version} is needed only with the findings of a payload's validation. */
    Refused(String contract, List<String> findings, int index, Object version) {
        super(contract + (index < 0 ? "" : " at index " + index) + " is refused: " + String.join("; ", findings),
                Outbox.REFUSED);
        this.findings = findings;
        this.index = index;
        List<String> fields = findings.stream().filter(one -> one.matches(".*: (additional|unevaluated)Properties"))
                .map(one -> one.substring(0, one.lastIndexOf(':'))).toList();
        hint = fields.isEmpty() ? null : "version " + version + " of " + contract + " does not declare "
                + String.join(", ", fields) + "; remove each undeclared field, or append with a version that declares it";
    }
}
