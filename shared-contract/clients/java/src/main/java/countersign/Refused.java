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

    Refused(String contract, List<String> findings) {
        this(contract, findings, -1);
    }

    Refused(String contract, List<String> findings, int index) {
        super(contract + (index < 0 ? "" : " at index " + index) + " is refused: " + String.join("; ", findings),
                Outbox.REFUSED);
        this.findings = findings;
        this.index = index;
    }
}
