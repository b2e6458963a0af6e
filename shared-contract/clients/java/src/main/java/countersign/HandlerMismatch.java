package countersign;

import java.util.List;

/** Some handlers would skip events, or get values other than the payload's. */
public final class HandlerMismatch extends RuntimeException {
    private static final long serialVersionUID = 1;

    /** Each names a contract, the cause, the remedy and the opt-out. */
    public final List<String> findings;

    HandlerMismatch(List<String> findings) {
        super("the handlers do not match their contracts:\n" + String.join("\n", findings));
        this.findings = findings;
    }
}
