package countersign

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"strings"
	"time"
)

const (
	defaultConcurrency = 8
	// A claim on a connection to a database that has vanished would otherwise never end.
	claimTimeout = 10 * time.Second
)

// worker claims a subscription's requests and runs their handlers. R__05_inbox_workers.sql describes the protocol.
type worker[Tx any] struct {
	subscription string
	pool         workerPool[Tx]
	contracts    []string
	handler      func(context.Context, Tx, Event) error
	// Their models are checked before the first claim. Nil for a single handler, and after the check.
	unverified Handlers[Tx]
}

// request is one attempt to deliver an event.
type request struct {
	token   string
	seconds float64
	body    []byte
}

func (w worker[Tx]) run(ctx context.Context, options RunOptions) error {
	if w.subscription == "" || w.handler == nil || options.Concurrency < 0 {
		return errors.New("a worker needs the subscription's name as Consumer, a handler, and a Concurrency that is not negative")
	}
	connections, err := w.pool.size()
	if err != nil {
		return err
	}

	// A request that waited for a connection would use up its time limit.
	slots := cmp.Or(options.Concurrency, defaultConcurrency)
	slots = min(slots, cmp.Or(connections, slots))
	busy, freed := 0, make(chan struct{}, slots)
	defer func() {
		for range busy {
			<-freed
		}
	}()

	// Stopping must interrupt neither a handler nor a claim, whose requests would wait for their timeout.
	unstoppable := context.WithoutCancel(ctx)
	lastActivity, backoff := time.Now(), time.Duration(0)
	for ctx.Err() == nil {
		requests, err := w.claim(unstoppable, slots-busy)
		switch {
		case err == nil:
			backoff = 0
		case errors.As(err, new(*HandlerMismatch)):
			return err
		case setupHint(SQLState(err), "countersign.claim_requests") != "":
			return explainSetup(err, "countersign.claim_requests")
		default:
			backoff = min(2*backoff+100*time.Millisecond, 2*time.Second)
			slog.WarnContext(ctx, "countersign: the worker cannot claim requests, and will retry", "subscription", w.subscription, "error", err)
		}

		for _, request := range requests {
			busy, lastActivity = busy+1, time.Now()
			w.start(unstoppable, request, freed)
		}

		select {
		case <-ctx.Done():
		case <-time.After(cmp.Or(backoff, min(max(time.Since(lastActivity)/4, time.Millisecond), 100*time.Millisecond))):
		case <-freed:
			for busy, lastActivity = busy-1, time.Now(); len(freed) > 0; busy-- {
				<-freed
			}
		}
	}
	return nil
}

func (w *worker[Tx]) claim(ctx context.Context, most int) ([]request, error) {
	if most == 0 {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, claimTimeout)
	defer cancel()

	if w.unverified != nil {
		if err := w.unverified.checkForWorker(ctx, w.value); err != nil {
			return nil, err
		}
		w.unverified = nil
	}

	var requests []request
	statement := fmt.Sprintf("SELECT token::text, seconds, body FROM countersign.claim_requests(%s, string_to_array(%s, ','), %d)",
		literal(w.subscription), literal(strings.Join(w.contracts, ",")), most)
	err := w.pool.query(ctx, statement, func(row resultRows) error {
		requests = append(requests, request{})
		claimed := &requests[len(requests)-1]
		return row.Scan(&claimed.token, &claimed.seconds, &claimed.body)
	})
	if err != nil {
		return nil, err
	}
	return requests, nil
}

// value is a valueQuery.
func (w worker[Tx]) value(ctx context.Context, statement string) (value string, err error) {
	err = w.pool.query(ctx, statement, func(row resultRows) error { return row.Scan(&value) })
	return value, err
}

// start runs a request's handler, and frees its slot when that returns or at the deadline.
func (w worker[Tx]) start(ctx context.Context, request request, freed chan<- struct{}) {
	ctx, cancel := context.WithTimeout(ctx, time.Duration(request.seconds*float64(time.Second)))
	event, err := EventFromWebhook(request.body)
	warn := func(message string, details ...any) {
		slog.WarnContext(ctx, "countersign: "+message, append([]any{"subscription", w.subscription, "event", event.ID}, details...)...)
	}

	context.AfterFunc(ctx, func() {
		if ctx.Err() == context.DeadlineExceeded {
			warn("the handler exceeded the subscription's timeout, so its transaction was ended")
		}
		freed <- struct{}{}
	})

	go func() {
		defer cancel()
		if err == nil {
			err = w.apply(ctx, request.token, event)
		}
		if err == nil || ctx.Err() != nil {
			return // serve notices a timeout by itself.
		}

		// The error's text may quote the payload, so it is stored and not logged.
		permanent := IsPermanentFailure(err)
		warn("the handler failed", "permanent", permanent, "type", errorType(err), "sqlstate", SQLState(err))
		statement := fmt.Sprintf("SELECT countersign.fail_request('%s', %t, %s)",
			request.token, permanent, literal(fmt.Sprintf("%.512s", err.Error())))
		if err := w.pool.query(ctx, statement, func(resultRows) error { return nil }); err != nil {
			warn("cannot record the failure, so the attempt will time out", "error", err)
		}
	}()
}

// errorType names an error without its text.
func errorType(err error) string {
	switch {
	case errors.Is(err, ErrInvalidPayload):
		return "ErrInvalidPayload"
	case errors.Is(err, ErrMissingHandler):
		return "ErrMissingHandler"
	}
	return fmt.Sprintf("%T", err)
}

func (w worker[Tx]) apply(ctx context.Context, token string, event Event) (err error) {
	defer func() {
		if value := recover(); value != nil {
			err = fmt.Errorf("the handler panicked: %v", value)
			slog.ErrorContext(ctx, "countersign: the handler panicked", "event", event.ID, "stack", string(debug.Stack()))
		}
	}()

	return w.pool.transact(ctx, "SELECT countersign.start_request('"+token+"')", "SELECT countersign.finish_request('"+token+"')",
		func(tx Tx) error { return w.handler(ctx, tx, event) })
}

// literal returns an SQL expression for the text. With parameters, lib/pq needs two round trips, between which PgBouncer
// may change the server connection.
func literal(text string) string {
	text = strings.ToValidUTF8(strings.ReplaceAll(text, "\x00", "\uFFFD"), "\uFFFD")
	return fmt.Sprintf("convert_from(decode('%x', 'hex'), 'UTF8')", text)
}
