package countersign

import (
	"context"
	"errors"
	"fmt"
)

var errGoexit = errors.New("the handler or the driver called runtime.Goexit")

// panicError is a recovered panic. It has no cause, so it is never a permanent failure.
type panicError struct {
	subject string
	value   any
	stack   string
}

func (e *panicError) Error() string {
	if err, ok := e.value.(error); ok {
		return e.subject + " panicked: " + chainOf(err).description()
	}
	return fmt.Sprintf("%s panicked: %v", e.subject, e.value)
}

// await runs work in a goroutine, and returns when that ends in any way, or when ctx does. A driver may ignore ctx, as
// lib/pq does on a silent connection. If work succeeds too late, its result goes to unclaimed, which may be nil.
func await[T any](ctx context.Context, work func() (T, error), unclaimed func(T)) (T, error) {
	type outcome struct {
		value T
		err   error
	}
	done := make(chan outcome)

	go func() {
		result := outcome{err: errGoexit}
		defer func() {
			if value := recover(); value != nil {
				result.err = &panicError{"the driver or the pool", value, panicStack()}
			}

			select {
			case done <- result:
			case <-ctx.Done():
				if result.err == nil && unclaimed != nil {
					unclaimed(result.value)
				}
			}
		}()
		result.value, result.err = work()
	}()

	select {
	case result := <-done:
		return result.value, result.err
	case <-ctx.Done():
		return *new(T), context.Cause(ctx)
	}
}
