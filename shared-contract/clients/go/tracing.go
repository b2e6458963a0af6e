package countersign

import (
	"context"
	"regexp"

	"github.com/jackc/pgx/v5"
)

// causeArgument names the argument in which [CausedBy] leaves its event, until the trace context is chosen.
const causeArgument = "cause"

var traceparentSyntax = regexp.MustCompile(`^\s*[0-9a-f]{2}-([0-9a-f]{32})-[0-9a-f]{16}-[0-9a-f]{2}`)

// Span describes a handler's consumer span, in OpenTelemetry's conventions for messaging.
type Span struct {
	Name       string
	Attributes map[string]string
	// The event's "traceparent" and "tracestate", as an OpenTelemetry propagator reads them.
	Parent map[string]string
}

// Tracer starts a handler's span. It returns the handler's context, and a function that ends the span. That function
// gets the type of the handler's error, or "" after a success or [RetryLater]. The Go guide has one for OpenTelemetry.
type Tracer interface {
	StartSpan(ctx context.Context, span Span) (_ context.Context, end func(errorType string))
}

// traced runs an event's handler in its span. A panic of the tracer does not fail the handler.
func (i Inbox) traced(ctx context.Context, event Event, handler func(context.Context) error) error {
	if i.Tracer == nil {
		return handler(ctx)
	}

	var end func(string)
	inSpan := orZero(func() (started context.Context) {
		started, end = i.Tracer.StartSpan(ctx, i.span(event))
		return started
	})
	if inSpan == nil || end == nil {
		return handler(ctx)
	}

	failure := "panic"
	defer orZero(func() any { end(failure); return nil })

	err := handler(inSpan)
	failure = ""
	if _, isLater := verdictOf(err).(*RetryLaterError); err != nil && !isLater {
		failure = errorType(err)
	}
	return err
}

func (i Inbox) span(event Event) Span {
	attributes := map[string]string{
		"messaging.system":                        "countersign",
		"messaging.operation.type":                "process",
		"messaging.operation.name":                "process",
		"messaging.destination.subscription.name": i.Consumer,
		"messaging.message.id":                    event.ID,
	}
	if event.CorrelationID != "" {
		attributes["messaging.message.conversation_id"] = event.CorrelationID
	}
	return Span{"process " + i.Consumer, attributes, event.traceHeaders()}
}

func (e Event) traceHeaders() map[string]string {
	return map[string]string{"traceparent": e.Traceparent, "tracestate": e.Tracestate}
}

// addTraceContext gives an event without a [Traceparent] that of the active span, unless its cause is in another trace.
func (o *Outbox) addTraceContext(ctx context.Context, arguments pgx.NamedArgs) {
	cause, _ := arguments[causeArgument].(Event)
	delete(arguments, causeArgument)
	if arguments["traceparent"] != nil {
		return
	}

	headers := map[string]string{}
	if o.injectTrace != nil {
		o.injectTrace(ctx, headers)
	}
	if id := traceID(cause.Traceparent); id != "" && id != traceID(headers["traceparent"]) {
		headers = cause.traceHeaders()
	}

	for _, name := range []string{"traceparent", "tracestate"} {
		if headers[name] != "" && arguments[name] == nil {
			traceHeader(name, headers[name])(arguments)
		}
	}
}

func traceID(traceparent string) string {
	if match := traceparentSyntax.FindStringSubmatch(traceparent); match != nil {
		return match[1]
	}
	return ""
}
