package main

import (
	"context"
	"fmt"

	"countersign"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"
)

// The guide's tracer.
type tracer struct{}

func (tracer) StartSpan(ctx context.Context, given countersign.Span) (context.Context, func(string)) {
	sent := propagation.TraceContext{}.Extract(ctx, propagation.MapCarrier(given.Parent))
	if trace.SpanContextFromContext(sent).TraceID() != trace.SpanContextFromContext(ctx).TraceID() {
		ctx = sent
	}
	ctx, span := otel.Tracer("countersign").Start(ctx, given.Name, trace.WithSpanKind(trace.SpanKindConsumer))
	for name, value := range given.Attributes {
		span.SetAttributes(attribute.String(name, value))
	}
	return ctx, func(errorType string) {
		if errorType != "" {
			span.SetAttributes(attribute.String("error.type", errorType))
			span.SetStatus(codes.Error, "")
		}
		span.End()
	}
}

func injectTrace(ctx context.Context, headers map[string]string) {
	propagation.TraceContext{}.Inject(ctx, propagation.MapCarrier(headers))
}

// printer is an exporter that prints each span on a line.
type printer struct{}

func (printer) Shutdown(context.Context) error { return nil }

func (printer) ExportSpans(_ context.Context, spans []sdktrace.ReadOnlySpan) error {
	for _, span := range spans {
		parent, attributes := "", map[attribute.Key]string{}
		if span.Parent().IsValid() {
			parent = span.Parent().SpanID().String()
		}
		for _, pair := range span.Attributes() {
			attributes[pair.Key] = pair.Value.AsString()
		}

		fmt.Printf("span %s|%s|%s|%s|%s|%s|%s\n", span.Name(), span.SpanKind(), span.SpanContext().TraceID(),
			span.SpanContext().SpanID(), parent, attributes["messaging.message.id"], attributes["error.type"])
	}
	return nil
}

func printSpans() countersign.Tracer {
	otel.SetTracerProvider(sdktrace.NewTracerProvider(sdktrace.WithSyncer(printer{})))
	return tracer{}
}
