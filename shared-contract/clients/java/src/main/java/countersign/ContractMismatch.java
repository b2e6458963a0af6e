package countersign;

import java.sql.SQLException;
import java.util.List;

/** The database would reject appends to some of an outbox's contracts. */
public final class ContractMismatch extends SQLException {
    private static final long serialVersionUID = 1;

    /** Each names a contract version, the cause and the fix. */
    public final List<String> findings;

    ContractMismatch(String findings) {
        super("the contracts do not match the database:\n" + findings);
        this.findings = findings.lines().toList();
    }
}
