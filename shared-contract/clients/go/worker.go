package countersign

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"
)

const (
	defaultConcurrency = 8
	claimFunction      = "countersign.take_requests"

	// A new schema's contracts are published a moment after it appears.
	schemaWait, publicationWait = time.Minute, 10 * time.Second
	firstCheck, checkInterval   = 3 * time.Second, time.Minute
)

// worker claims a subscription's requests and runs their handlers. R__05_inbox_workers_claims.sql has the protocol.
//
// A slot first borrows a connection, and then waits for a request. The loop claims one request for each waiting slot, so
// no claim waits for a connection. A slot that gets none is closed.
type worker[Tx any] struct {
	subscription string
	// The subscription and its contracts, as the arguments of an SQL function.
	arguments string
	handler   func(context.Context, Tx, Event) error
	lender    lender[Tx]
	waiting   chan slot[Tx]
	// The number of slots that have a request.
	busy atomic.Int64
	// The number of requests that were given back since a handler last started.
	givenBack atomic.Int64

	// Only the loop uses the remaining fields. These handlers are checked before the first claim, and then are nil.
	unverified Handlers[Tx]
	open       int
	backoff    time.Duration
	// The last two are zero unless the schema was missing.
	activeAt, checkAt, schemaDeadline, publishedBy time.Time
	hasChecked                                     bool
}

// slot has a connection, or the reason for having none.
type slot[Tx any] struct {
	loan *loan[Tx]
	err  error
}

// runWorker takes every contract if handlers is nil.
func runWorker[Tx any](
	ctx context.Context, subscription string, pool workerPool[Tx], handlers Handlers[Tx],
	handler func(context.Context, Tx, Event) error, options RunOptions,
) error {
	if subscription == "" || handler == nil || options.Concurrency < 0 {
		return errors.New("a worker needs the subscription's name as Consumer, a handler, and a Concurrency that is not negative")
	}
	connections, err := pool.size()
	if err != nil {
		return err
	}

	slots := cmp.Or(options.Concurrency, defaultConcurrency)
	slots = min(slots, cmp.Or(connections, slots))
	contracts := cmp.Or(strings.Join(handlers.contracts(), ","), "*")
	w := &worker[Tx]{
		subscription: subscription,
		arguments:    fmt.Sprintf("%s, string_to_array(%s, ',')", literal(subscription), literal(contracts)),
		handler:      handler,
		lender:       lender[Tx]{pool: pool},
		waiting:      make(chan slot[Tx], slots),
		unverified:   handlers,
		activeAt:     time.Now(),
		checkAt:      time.Now().Add(firstCheck),
	}
	return w.run(ctx)
}

func (w *worker[Tx]) run(ctx context.Context) error {
	ctx, stop := context.WithCancel(ctx)
	defer func() {
		stop()
		for range w.open {
			(<-w.waiting).loan.release()
		}
	}()

	var pause time.Duration
	for ctx.Err() == nil {
		// Another slot is opened only if none is about to ask for a request.
		var poll <-chan time.Time
		if w.open == int(w.busy.Load()) && w.open < cap(w.waiting) {
			poll = time.After(pause)
		}

		select {
		case <-ctx.Done():
		case <-poll:
			w.open++
			go w.enqueue(ctx)
		case first := <-w.waiting:
			isFull, err := w.fill(ctx, first)
			if pause, err = w.pauseAfter(ctx, isFull, err); err != nil {
				return err
			}
		}
	}
	return nil
}

// enqueue borrows a slot's connection.
func (w *worker[Tx]) enqueue(ctx context.Context) {
	loan, err := w.lender.borrow(ctx)
	w.waiting <- slot[Tx]{loan, err}
}

// fill claims requests for the first slot and for the others that wait. It reports whether each got one.
func (w *worker[Tx]) fill(ctx context.Context, first slot[Tx]) (bool, error) {
	if first.err != nil {
		w.open--
		return false, first.err
	}

	loans := []*loan[Tx]{first.loan}
	for range len(w.waiting) {
		if next := <-w.waiting; next.err == nil {
			loans = append(loans, next.loan)
		} else {
			w.open-- // If its error lasts, a later slot reports it.
		}
	}

	requests, err := w.claim(ctx, first.loan, len(loans))
	for index, request := range requests {
		w.busy.Add(1)
		w.activeAt = time.Now()
		go func() {
			w.deliver(ctx, loans[index], request)
			w.busy.Add(-1)
			w.enqueue(ctx)
		}()
	}

	for _, unused := range loans[len(requests):] {
		unused.release()
		w.open--
	}
	return len(requests) == len(loans), err
}

func (w *worker[Tx]) claim(ctx context.Context, loan *loan[Tx], most int) ([]request, error) {
	if err := w.check(ctx, loan); err != nil || w.unverified != nil || ctx.Err() != nil {
		return nil, err
	}

	rows, err := loan.query(ctx, fmt.Sprintf("SELECT token::text, ceil(seconds * 1000)::bigint::text, encode(body, 'base64') FROM %s(%s, %d)",
		claimFunction, w.arguments, most))
	if err != nil {
		return nil, err
	}
	return parseRequests(rows)
}

// check verifies the handlers before the first claim, and from time to time logs the names that serve does not know.
func (w *worker[Tx]) check(ctx context.Context, loan *loan[Tx]) error {
	isDue := time.Now().After(w.checkAt) && (!w.hasChecked || time.Since(w.activeAt) > time.Second)
	if !isDue && w.unverified == nil {
		return nil
	}

	problem, err := loan.value(ctx, "SELECT countersign.check_worker("+w.arguments+")")
	if err == nil && isDue {
		w.checkAt, w.hasChecked = time.Now().Add(checkInterval), true
		if problem != "" {
			slog.ErrorContext(ctx, "countersign: "+problem, "subscription", w.subscription)
		}
	}

	// A model that no schema could fit is refused without waiting for one.
	if w.unverified != nil && (err == nil || lacksSchema(err)) {
		if err := w.unverified.checkForWorker(ctx, loan.value); err != nil {
			return err
		}
		if err == nil && (problem == "" || time.Now().After(w.publishedBy)) {
			w.unverified = nil
		}
	}
	return err
}

// pauseAfter returns the time until the next poll. It returns a claim's error only if no retry can fix it.
func (w *worker[Tx]) pauseAfter(ctx context.Context, isFull bool, err error) (time.Duration, error) {
	if err == nil {
		w.backoff, w.schemaDeadline = 0, time.Time{}
		if isFull {
			return 0, nil
		}
		return min(max(time.Since(w.activeAt)/4, time.Millisecond), 100*time.Millisecond), nil
	}

	hint := setupHint(SQLState(err), claimFunction)
	if lacksSchema(err) {
		w.schemaDeadline, w.publishedBy = cmp.Or(w.schemaDeadline, time.Now().Add(schemaWait)), time.Now().Add(publicationWait)
		if left := time.Until(w.schemaDeadline); left > 0 {
			w.warn(ctx, "the worker is waiting for the schema: "+hint, "remaining", left.Round(time.Second))
			return time.Second, nil
		}
	}
	if _, isMismatch := asError[*HandlerMismatch](err); isMismatch || hint != "" {
		return 0, explainSetup(err, claimFunction)
	}

	if ctx.Err() == nil {
		w.warn(ctx, "the worker cannot claim requests, and will retry", "error", message(err))
	}
	w.backoff = min(2*w.backoff+100*time.Millisecond, 2*time.Second)
	return w.backoff, nil
}

func lacksSchema(err error) bool {
	state := SQLState(err)
	return state == "3F000" || state == "42883"
}

func (w *worker[Tx]) warn(ctx context.Context, text string, details ...any) {
	slog.WarnContext(ctx, "countersign: "+text, append([]any{"subscription", w.subscription}, details...)...)
}
