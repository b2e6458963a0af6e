package countersign

import (
	"context"
	"encoding/base64"
	"fmt"
	"runtime/debug"
	"strconv"
	"sync/atomic"
	"time"
)

// request is one attempt to deliver an event.
type request struct {
	token    string
	deadline time.Time
	// In Base64. It is empty if it was too large for the claim's result.
	body string
}

func parseRequests(rows [][]string) (requests []request, err error) {
	for _, row := range rows {
		millis, err := strconv.ParseInt(row[1], 10, 64)
		if err != nil {
			return nil, errUnexpectedAnswer
		}
		requests = append(requests, request{row[0], time.Now().Add(time.Duration(millis) * time.Millisecond), row[2]})
	}
	return requests, nil
}

// deliver applies a request or reports why it could not, and ends the loan. It returns at the request's deadline even
// if the handler does not. A stop does not interrupt the handler.
func (w *worker[Tx]) deliver(stopped context.Context, loan *loan[Tx], request request) {
	defer loan.release()
	ctx := context.WithoutCancel(stopped)

	var err error
	if request.body == "" {
		request.body, err = loan.value(ctx, "SELECT encode(body, 'base64') FROM countersign.read_request('"+request.token+"')")
		if err != nil {
			w.giveBack(stopped, loan, request, err)
		}
		if request.body == "" {
			return // It was withdrawn or given back.
		}
	}

	body, _ := base64.StdEncoding.DecodeString(request.body) // What remains of other text is a malformed event.
	event, err := EventFromWebhook(body)
	if err != nil {
		w.fail(ctx, loan, request, event, err)
		return
	}

	switch hasStarted, err := w.apply(ctx, loan, request, event); {
	case err == nil:
	case !hasStarted:
		w.giveBack(stopped, loan, request, err)
	case time.Now().After(request.deadline): // serve notices a timeout by itself.
		w.warn(ctx, "the handler exceeded the subscription's timeout, so its transaction was ended", "event", event.ID)
	default:
		w.fail(ctx, loan, request, event, err)
	}
}

// apply runs the handler in its transaction, and reports whether that had begun.
func (w *worker[Tx]) apply(ctx context.Context, loan *loan[Tx], request request, event Event) (bool, error) {
	ctx, cancel := context.WithDeadline(ctx, request.deadline)
	defer cancel()

	// Only the claim's own connection is known to answer. A silent one must not use up the request's time.
	ctx, abandon := context.WithCancelCause(ctx)
	defer abandon(nil)
	overdue := time.AfterFunc(w.startLimit(request), func() { abandon(errOverdue) })
	defer overdue.Stop()

	var hasStarted atomic.Bool
	handle := func(tx Tx) (err error) {
		if !overdue.Stop() {
			return errOverdue
		}
		hasStarted.Store(true)
		w.givenBack.Store(0)

		defer func() {
			if value := recover(); value != nil {
				err = &panicError{"the handler", value, debug.Stack()}
			}
		}()
		return w.handler(ctx, tx, event)
	}

	_, err := loan.use(ctx, func(conn workerConn[Tx]) (any, error) {
		return nil, conn.transact(ctx,
			"SELECT countersign.start_request('"+request.token+"')", "SELECT countersign.finish_request('"+request.token+"')", handle)
	})
	return hasStarted.Load(), err
}

// startLimit grows with each request that is given back, so that a slow database still applies events. A claim without
// a transaction expires after 15 seconds.
func (w *worker[Tx]) startLimit(request request) time.Duration {
	first := min(max(time.Until(request.deadline)/4, time.Second), callLimit/2)
	return min(first*time.Duration(1+w.givenBack.Load()), callLimit)
}

// giveBack offers a request again, at no cost to its event. The slot then pauses, because the cause may last.
func (w *worker[Tx]) giveBack(ctx context.Context, loan *loan[Tx], request request, cause error) {
	w.givenBack.Add(1)
	w.warn(ctx, "the handler's transaction could not begin, so its event is offered again", "error", message(cause))
	w.report(context.WithoutCancel(ctx), loan, "SELECT countersign.release_request('"+request.token+"')::text")
	loan.release()

	select {
	case <-ctx.Done():
	case <-time.After(time.Second):
	}
}

// fail stores the error's messages, and logs only its types, because a message may quote the payload.
func (w *worker[Tx]) fail(ctx context.Context, loan *loan[Tx], request request, event Event, err error) {
	chain, permanent, state := chainOf(err), IsPermanentFailure(err), SQLState(err)
	details := []any{"event", event.ID, "permanent", permanent, "type", errorType(err), "sqlstate", state, "chain", chain.types()}
	if panicked, ok := asError[*panicError](err); ok {
		details = append(details, "stack", string(panicked.stack))
	}
	w.warn(ctx, "the handler failed", details...)

	w.report(ctx, loan, fmt.Sprintf("SELECT countersign.report_failure('%s', %t, %s, nullif(%s, ''))::text",
		request.token, permanent, literal(chain.description()), literal(state)))
}

// report tries the request's own connection first, because the pool may have no other.
func (w *worker[Tx]) report(ctx context.Context, loan *loan[Tx], statement string) {
	if _, err := loan.query(ctx, statement); err == nil {
		return
	}
	loan.discard()

	another, err := w.lender.borrow(ctx)
	if err == nil {
		defer another.release()
		_, err = another.query(ctx, statement)
	}
	if err != nil {
		w.warn(ctx, "cannot record the attempt's outcome, so its event is retried once the claim has expired", "error", message(err))
	}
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
