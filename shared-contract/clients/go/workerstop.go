package countersign

import (
	"context"
	"errors"
	"time"
)

const (
	defaultStopTimeout = 25 * time.Second
	// The times that cancelled handlers have to return, and that the last outcomes then have to be recorded.
	stopGrace, lastCalls = 2 * time.Second, 1500 * time.Millisecond
)

var errStopped = errors.New("the worker is stopping, and its StopTimeout has passed")

// stopStages has a context for each stage of a worker's stop. They have the values of the worker's own context.
type stopStages struct {
	// It ends after the StopTimeout.
	handlers context.Context
	// It ends when the worker no longer waits for a cancelled handler.
	grace context.Context
	// It ends when the worker returns in any case.
	last context.Context
}

// newStopStages starts the stages when ctx ends. The function ends all of them at once.
func newStopStages(ctx context.Context, timeout time.Duration) (stopStages, func()) {
	handlers, endHandlers := endingAfter(ctx, timeout)
	grace, endGrace := endingAfter(handlers, stopGrace)
	last, endLast := endingAfter(grace, lastCalls)
	return stopStages{handlers, grace, last}, func() { endHandlers(nil); endGrace(nil); endLast(nil) }
}

// endingAfter returns a context that ends a delay after its parent.
func endingAfter(parent context.Context, delay time.Duration) (context.Context, context.CancelCauseFunc) {
	ctx, cancel := context.WithCancelCause(context.WithoutCancel(parent))
	context.AfterFunc(parent, func() {
		sleep(ctx, delay)
		cancel(errStopped)
	})
	return ctx, cancel
}

// sleep returns early if ctx ends.
func sleep(ctx context.Context, duration time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(duration):
	}
}
