package countersign;

import io.opentelemetry.context.Context;
import io.opentelemetry.sdk.OpenTelemetrySdk;
import io.opentelemetry.sdk.trace.ReadWriteSpan;
import io.opentelemetry.sdk.trace.ReadableSpan;
import io.opentelemetry.sdk.trace.SdkTracerProvider;
import io.opentelemetry.sdk.trace.SpanProcessor;
import io.opentelemetry.sdk.trace.data.SpanData;
import java.util.function.Consumer;

/** Passes each span to a listener when it ends. */
record EndedSpans(Consumer<SpanData> listener) implements SpanProcessor {
    /** Registers the OpenTelemetry SDK globally. */
    void register() {
        OpenTelemetrySdk.builder().setTracerProvider(SdkTracerProvider.builder().addSpanProcessor(this).build()).buildAndRegisterGlobal();
    }

    @Override
    public void onStart(Context parent, ReadWriteSpan span) {}

    @Override
    public boolean isStartRequired() {
        return false;
    }

    @Override
    public void onEnd(ReadableSpan span) {
        listener.accept(span.toSpanData());
    }

    @Override
    public boolean isEndRequired() {
        return true;
    }
}
