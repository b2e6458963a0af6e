package countersign;

import io.opentelemetry.api.trace.propagation.W3CTraceContextPropagator;
import io.opentelemetry.context.Context;
import java.util.HashMap;
import java.util.Map;

/** The W3C Trace Context headers of an append. Either may be null. */
record TraceContext(String parent, String state) {
    private static final boolean OPEN_TELEMETRY =
            Transactions.isPresent("io.opentelemetry.api.trace.propagation.W3CTraceContextPropagator");

    /** Without a {@code parent}, the active OpenTelemetry span supplies the missing headers. */
    static TraceContext of(String parent, String state) {
        if (parent != null || !OPEN_TELEMETRY) {
            return new TraceContext(parent, state);
        }
        Map<String, String> active = ActiveSpan.headers();
        return new TraceContext(
                header(active.get("traceparent")), state == null ? header(active.get("tracestate")) : state);
    }

    /** Empties a header that the driver might alter or not send. The database drops it, and normalizes the others. */
    static String header(String value) {
        return value == null || value.chars().allMatch(c -> c == '\t' || c >= ' ' && c <= '~') ? value : "";
    }

    /** Loaded only if the application has OpenTelemetry. */
    private static final class ActiveSpan {
        static Map<String, String> headers() {
            Map<String, String> headers = new HashMap<>();
            try {
                W3CTraceContextPropagator.getInstance().inject(Context.current(), headers, Map::put);
                return headers;
            } catch (RuntimeException | LinkageError error) {
                return Map.of(); // tracing must not fail the business transaction
            }
        }
    }
}
