package countersign

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"uuid"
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
// no claim waits for a connection. A slot that gets none is closed. So is one whose handler runs outside a transaction,
// although that request still counts toward the concurrency.
type worker[Tx any] struct {
	inbox Inbox
	// The subscription and its contracts, as the arguments of an SQL function.
	arguments string
	// A UUID in SQL, or NULL. With one, serve keeps the claims alive while a renewal waits behind the worker's transactions.
	id string
	// Nil if handler takes every contract.
	handlers Handlers[Tx]
	handler  func(context.Context, Tx, Event) error
	lender   lender[Tx]
	listener *listener
	stop     stopStages
	waiting  chan slot[Tx]
	// The most requests at once, and the number of further ones that this allows.
	concurrency int64
	room        atomic.Int64
	// The number of slots that have a request.
	busy atomic.Int64
	// The last claim left no offer, and the listener will report the next.
	isDrained atomic.Bool
	// The number of requests that were given back since a handler last started.
	givenBack atomic.Int64

	// The requests outside a transaction: their goroutines, their tokens, and the calls that record their outcomes.
	outside   sync.WaitGroup
	renewed   sync.Map
	recording chan struct{}
	// It gets a value when such a request has ended.
	freed chan struct{}

	// Only the loop uses the remaining fields. These handlers are checked before the first claim, and then are nil.
	unverified Handlers[Tx]
	open       int
	backoff    time.Duration
	// The last two are zero unless the schema was missing.
	activeAt, checkAt, schemaDeadline, publishedBy time.Time
	hasChecked                                     bool
}

// slot has a connection, or the reason for having none. Without either, it is closed.
type slot[Tx any] struct {
	loan *loan[Tx]
	err  error
}

// runWorker takes every contract if handlers is nil.
func runWorker[Tx any](
	ctx context.Context, inbox Inbox, pool workerPool[Tx], handlers Handlers[Tx],
	handler func(context.Context, Tx, Event) error, options RunOptions,
) error {
	if inbox.Consumer == "" || handler == nil || options.Concurrency < 0 || options.StopTimeout < 0 {
		return errors.New("a worker needs the subscription's name as Consumer, a handler, and options that are not negative")
	}
	connections, err := pool.size()
	if err != nil {
		return err
	}

	concurrency := cmp.Or(options.Concurrency, defaultConcurrency)
	contracts := cmp.Or(strings.Join(handlers.contracts(), ","), "*")
	spares, _ := pool.(sparing)
	listener := &listener{pool: spares, woken: make(chan struct{}, 1)}
	w := &worker[Tx]{
		inbox:       inbox,
		arguments:   fmt.Sprintf("%s, string_to_array(%s, ',')", literal(inbox.Consumer), literal(contracts)),
		id:          "NULL",
		handlers:    handlers,
		handler:     handler,
		lender:      lender[Tx]{pool: pool, makeRoom: listener.yield},
		listener:    listener,
		waiting:     make(chan slot[Tx], min(concurrency, cmp.Or(connections, concurrency))),
		recording:   make(chan struct{}, mostRecordingCalls),
		freed:       make(chan struct{}, 1),
		unverified:  handlers,
		activeAt:    time.Now(),
		concurrency: int64(concurrency),
		checkAt:     time.Now().Add(firstCheck),
	}
	w.room.Store(w.concurrency)
	return w.run(ctx, cmp.Or(options.StopTimeout, defaultStopTimeout))
}

func (w *worker[Tx]) run(ctx context.Context, stopTimeout time.Duration) error {
	ctx, beginStop := context.WithCancel(ctx)
	var endStop func()
	w.stop, endStop = newStopStages(ctx, stopTimeout)
	defer endStop()

	if w.handlers.hasOutside() {
		w.id = "'" + uuid.New().String() + "'"
		go w.renewClaims()
	}

	err := w.poll(ctx)
	beginStop()
	_, _ = await(w.stop.last, func() (any, error) {
		for range w.open {
			(<-w.waiting).loan.release()
		}
		w.outside.Wait()
		w.listener.running.Wait()
		return nil, nil
	}, nil)
	return err
}

// poll claims requests until ctx ends, or until an error that no retry can fix.
func (w *worker[Tx]) poll(ctx context.Context) error {
	var pause time.Duration
	for ctx.Err() == nil {
		// Another slot is opened only if none is about to ask for a request.
		var poll <-chan time.Time
		var freed, woken <-chan struct{}
		if w.room.Load() == 0 {
			freed = w.freed
		} else if w.open == int(w.busy.Load()) && w.open < cap(w.waiting) {
			poll = time.After(pause)
			if w.backoff == 0 {
				woken = w.listener.woken
			}
		}

		select {
		case <-ctx.Done():
		case <-freed:
		case <-woken:
			pause = 0
		case <-poll:
			w.open++
			go w.enqueue(ctx)
		case first := <-w.waiting:
			if first.loan == nil && first.err == nil {
				w.open--
				continue
			}

			isDue, err := w.fill(ctx, first)
			w.isDrained.Store(!isDue && w.listener.isListening())
			if pause, err = w.pauseAfter(ctx, isDue, err); err != nil {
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

// fill claims requests for the first slot and for the others that wait. It reports whether the next claim is due at
// once, because this one got all that it asked for.
func (w *worker[Tx]) fill(ctx context.Context, first slot[Tx]) (bool, error) {
	if first.err != nil {
		w.open--
		return false, first.err
	}

	loans := []*loan[Tx]{first.loan}
	for range len(w.waiting) {
		if next := <-w.waiting; next.loan != nil {
			loans = append(loans, next.loan)
		} else {
			w.open-- // If it has an error that lasts, a later slot reports it.
		}
	}

	most := min(len(loans), int(w.room.Load()))
	requests, err := w.claim(ctx, first.loan, most)
	isDue := len(requests) == most
	if err == nil && len(requests) == 0 && most > 0 && w.unverified == nil && w.listener.mayStart() {
		var isListening bool
		if requests, isListening, err = w.claimOrListen(ctx, first.loan); isListening {
			loans = loans[1:]
			w.open--
		}
		isDue = len(requests) > 0
	}

	for index, request := range requests {
		w.busy.Add(1)
		w.room.Add(-1)
		w.activeAt = time.Now()
		go w.serve(ctx, loans[index], request)
	}

	for _, unused := range loans[len(requests):] {
		unused.release()
		w.open--
	}
	if len(requests) > 0 {
		w.listener.yield()
	}
	return isDue, err
}

// serve takes a slot's request to its outcome.
func (w *worker[Tx]) serve(ctx context.Context, loan *loan[Tx], request request) {
	event, isOutside := w.deliver(ctx, loan, request)
	w.busy.Add(-1)
	if !isOutside {
		w.room.Add(1)
		if w.isDrained.Load() {
			w.waiting <- slot[Tx]{}
		} else {
			w.enqueue(ctx)
		}
		return
	}

	w.outside.Go(func() {
		w.deliverOutside(request, event)
		w.room.Add(1)
		select {
		case w.freed <- struct{}{}:
		default:
		}
	})
	w.waiting <- slot[Tx]{}
}

func (w *worker[Tx]) claim(ctx context.Context, loan *loan[Tx], most int) ([]request, error) {
	if err := w.check(ctx, loan); err != nil || w.unverified != nil || ctx.Err() != nil {
		return nil, err
	}

	// This claim finds the offers that have been notified so far.
	select {
	case <-w.listener.woken:
	default:
	}

	rows, err := loan.query(ctx, fmt.Sprintf("SELECT token::text, ceil(seconds * 1000)::bigint::text, %s FROM %s(%s, %d, '{}', %s)",
		messageColumn, claimFunction, w.arguments, most, w.id))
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
			slog.ErrorContext(ctx, "countersign: "+problem, "subscription", w.inbox.Consumer)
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
func (w *worker[Tx]) pauseAfter(ctx context.Context, isDue bool, err error) (time.Duration, error) {
	if err == nil {
		w.backoff, w.schemaDeadline = 0, time.Time{}
		if isDue {
			return 0, nil
		}
		if w.isDrained.Load() {
			return longestWait, nil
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
	slog.WarnContext(ctx, "countersign: "+text, append([]any{"subscription", w.inbox.Consumer}, details...)...)
}
