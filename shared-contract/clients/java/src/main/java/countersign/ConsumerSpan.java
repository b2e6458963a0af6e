package countersign;

import io.opentelemetry.api.GlobalOpenTelemetry;
import io.opentelemetry.api.trace.Span;
import io.opentelemetry.api.trace.SpanKind;
import io.opentelemetry.api.trace.StatusCode;
import io.opentelemetry.context.Context;
import io.opentelemetry.context.Scope;

/** Runs a handler in a consumer span, if the application has OpenTelemetry. Tracing never fails the handler. */
final class ConsumerSpan {
    /** A handler with up to two types of checked exception. */
    interface Body<E extends Exception, F extends Exception> {
        void run() throws E, F;
    }

    private ConsumerSpan() {}

    static <E extends Exception, F extends Exception> void run(String subscription, ReceivedEvent event, Body<E, F> handler) throws E, F {
        Started span = TraceContext.OPEN_TELEMETRY ? Failure.orElse(() -> Started.of(subscription, event), null) : null;
        Throwable failure = null;
        try {
            handler.run();
        } catch (Throwable error) {
            failure = error;
            throw error;
        } finally {
            if (span != null) {
                span.end(failure);
            }
        }
    }

    /** Loaded only if the application has OpenTelemetry. */
    private record Started(Span span, Scope scope) {
        /** {@code GlobalOpenTelemetry.get} would keep the application from registering its own instance later. */
        static Started of(String subscription, ReceivedEvent event) {
            Context parent = TraceContext.ActiveSpan.parentOf(event);
            var builder = GlobalOpenTelemetry.getOrNoop().getTracer("countersign").spanBuilder("process " + subscription)
                    .setParent(parent)
                    .setSpanKind(SpanKind.CONSUMER)
                    .setAttribute("messaging.system", "countersign")
                    .setAttribute("messaging.operation.type", "process")
                    .setAttribute("messaging.operation.name", "process")
                    .setAttribute("messaging.destination.subscription.name", subscription)
                    .setAttribute("messaging.message.id", event.event().id());
            if (event.correlationId() != null) {
                builder.setAttribute("messaging.message.conversation_id", event.correlationId());
            }

            Span span = builder.startSpan();
            return new Started(span, parent.with(span).makeCurrent());
        }

        /** An error's message may quote the payload, so the span gets only its type. */
        void end(Throwable failure) {
            try {
                scope.close();
                if (failure != null && !(Failure.decisionIn(failure) instanceof RetryLater)) {
                    span.setAttribute("error.type", HandlerException.unwrap(failure).getClass().getName()).setStatus(StatusCode.ERROR);
                }
                span.end();
            } catch (RuntimeException | LinkageError _) {
                // The handler's own outcome counts.
            }
        }
    }
}
