package countersign;

import io.opentelemetry.api.trace.propagation.W3CTraceContextPropagator;
import io.opentelemetry.context.Context;
import io.opentelemetry.context.propagation.TextMapGetter;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** The W3C Trace Context headers of an append or of a received event. Either may be null. */
record TraceContext(String parent, String state) {
    static final TraceContext NONE = new TraceContext(null, null);
    static final boolean OPEN_TELEMETRY = Transactions.isPresent("io.opentelemetry.api.trace.propagation.W3CTraceContextPropagator");

    private static final Pattern TRACEPARENT =
            Pattern.compile("(?!ff)[0-9a-f]{2}-(?!0{32})([0-9a-f]{32})-(?!0{16})[0-9a-f]{16}-[0-9a-f]{2}(-.*)?");

    /**
     * Without a {@code parent}, the active OpenTelemetry span supplies the missing headers, unless the event that caused the
     * append belongs to another trace.
     */
    static TraceContext of(String parent, String state, TraceContext cause) {
        if (parent != null) {
            return new TraceContext(parent, state);
        }

        TraceContext active = active();
        TraceContext source = cause.isOutside(active) ? cause : active;
        return new TraceContext(header(source.parent), state == null ? header(source.state) : state);
    }

    /** Empties a header that the driver might alter or not send. The database drops it, and normalizes the others. */
    static String header(String value) {
        return value == null || value.chars().allMatch(c -> c == '\t' || c >= ' ' && c <= '~') ? value : "";
    }

    private static TraceContext active() {
        return OPEN_TELEMETRY ? ActiveSpan.headers() : NONE;
    }

    /** Whether this context is valid, and the other is not in its trace. */
    private boolean isOutside(TraceContext other) {
        String trace = traceId();
        return trace != null && !trace.equals(other.traceId());
    }

    private String traceId() {
        Matcher fields = TRACEPARENT.matcher(String.valueOf(parent));
        return fields.matches() ? fields.group(1) : null;
    }

    /** Loaded only if the application has OpenTelemetry. */
    static final class ActiveSpan {
        private ActiveSpan() {}

        static TraceContext headers() {
            Map<String, String> headers = new HashMap<>();
            try {
                W3CTraceContextPropagator.getInstance().inject(Context.current(), headers, Map::put);
                return new TraceContext(headers.get("traceparent"), headers.get("tracestate"));
            } catch (RuntimeException | LinkageError error) {
                return NONE; // tracing must not fail the business transaction
            }
        }

        /** The event's context, unless it has none or the active span is already in its trace. */
        static Context parentOf(ReceivedEvent event) {
            if (!event.trace().isOutside(headers())) {
                return Context.current();
            }

            return W3CTraceContextPropagator.getInstance().extract(Context.current(), event.trace(), new TextMapGetter<>() {
                @Override
                @SuppressWarnings("deprecation") // an older API needs it
                public Iterable<String> keys(TraceContext trace) {
                    return List.of("traceparent", "tracestate");
                }

                @Override
                public String get(TraceContext trace, String name) {
                    return name.equals("traceparent") ? trace.parent : trace.state;
                }
            });
        }
    }
}
