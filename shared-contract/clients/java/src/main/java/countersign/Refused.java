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

    /** After a common mistake, the cause and the remedy, which a stack trace also shows; otherwise null. */
    public final String hint;

    Refused(String contract, List<String> findings, int index, String hint) {
        super(contract + (index < 0 ? "" : " at index " + index) + " is refused: " + String.join("; ", findings),
                Outbox.REFUSED);
        this.findings = findings;
        this.index = index;
        this.hint = hint;

        // Programs expect no hint for the other rules, so their advice is only printed.
        boolean isOtherRule = hint == null && findings.stream().anyMatch(finding -> finding.startsWith("payload/"));
        Hint.add(this, isOtherRule ? Hint.OTHER_RULE : hint);
    }
}
