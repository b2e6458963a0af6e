package countersign

// A handler's error may quote the payload, so only the messages that this package wrote are logged.

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"strings"
)

const mostLoggedFrames = 8

// ownError has a message that quotes no payload.
type ownError struct {
	text  string
	cause error
}

func (e *ownError) Error() string { return e.text }
func (e *ownError) Unwrap() error { return e.cause }

// ownErrorf is fmt.Errorf for an error that is safe to log. It wraps at most one error.
func ownErrorf(format string, arguments ...any) error {
	formatted := fmt.Errorf(format, arguments...)
	return &ownError{formatted.Error(), errors.Unwrap(formatted)}
}

// ownMessage returns the outermost message that this package wrote, or "".
func ownMessage(err error) string {
	for _, link := range chainOf(err).links {
		switch link.(type) {
		case *ownError, *Refused, *BatchError:
			return orZero(link.Error)
		}
	}
	return ""
}

// logFailure logs the error of an event's handler.
func logFailure(ctx context.Context, subscription string, event Event, err error) {
	details := []any{"subscription", subscription, "event", event.ID, "contract", event.Contract, "attempt", event.Attempt}
	if later, ok := verdictOf(err).(*RetryLaterError); ok {
		slog.InfoContext(ctx, "countersign: the handler asked to be retried later", append(details, "delay", later.Delay)...)
		return
	}

	details = append(details, "permanent", IsPermanentFailure(err), "type", errorType(err), "sqlstate", SQLState(err), "chain", chainOf(err).types())
	if text := ownMessage(err); text != "" {
		details = append(details, "error", text)
	}
	if panicked, ok := asError[*panicError](err); ok {
		details = append(details, "stack", panicked.stack)
	}
	slog.WarnContext(ctx, "countersign: the handler failed", details...)
}

// errorType names an error without its text.
func errorType(err error) string {
	switch {
	case isError(err, ErrInvalidPayload):
		return "ErrInvalidPayload"
	case isError(err, ErrMissingHandler):
		return "ErrMissingHandler"
	case isError(err, errGoexit):
		return "runtime.Goexit"
	}
	return fmt.Sprintf("%T", err)
}

// panicStack returns the innermost frames of a panic that is being recovered, without the runtime's and this package's.
func panicStack() string {
	var callers [64]uintptr
	var lines []string

	frames := runtime.CallersFrames(callers[:runtime.Callers(1, callers[:])])
	for more := true; more && len(lines) < mostLoggedFrames; {
		var frame runtime.Frame
		frame, more = frames.Next()
		if !strings.HasPrefix(frame.Function, "runtime.") && !strings.HasPrefix(frame.Function, "countersign.") {
			lines = append(lines, fmt.Sprintf("%s (%s:%d)", frame.Function, frame.File, frame.Line))
		}
	}
	return strings.Join(lines, "\n")
}
