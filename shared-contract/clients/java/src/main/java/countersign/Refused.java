package countersign;

import java.sql.SQLException;
import java.util.List;

/** The event failed validation. The transaction can no longer commit. */
public final class Refused extends SQLException {
    private static final long serialVersionUID = 1;

    /** Up to 20 offending fields and rules, without payload values. */
    public final List<String> findings;

    Refused(String contract, List<String> findings) {
        super(contract + " is refused: " + String.join("; ", findings), Outbox.REFUSED);
        this.findings = findings;
    }
}
