package countersign

// The requests whose handlers run outside a transaction. They hold no connection, so their claims need renewals.

import (
	"context"
	"fmt"
	"strings"
	"time"
)

const (
	// A claim lapses 15 seconds after its last renewal, which leaves time for three tries.
	renewalInterval, renewalLimit = 2 * time.Second, 4 * time.Second
	// Hundreds of handlers can end at once, and a pool may have no limit.
	mostRecordingCalls = 4
	recordingRetry     = 500 * time.Millisecond
)

// deliverOutside runs a request's handler and records the outcome. It returns at the request's deadline, or after a
// stop's grace, even if the handler does not.
func (w *worker[Tx]) deliverOutside(request request, event Event) {
	w.renewed.Store(request.token, nil)
	defer w.renewed.Delete(request.token)

	ctx, cancel := context.WithDeadline(w.stop.handlers, request.deadline)
	defer cancel()
	awaited, cancelWait := context.WithDeadline(w.stop.grace, request.deadline)
	defer cancelWait()

	err := ctx.Err()
	if err == nil {
		_, err = await(awaited, func() (any, error) { return nil, w.call(ctx, *new(Tx), event) }, nil)
	}

	switch {
	case err == nil:
		w.record(request, event, request.statement("complete_request"))
	case request.isOverdue(): // serve notices a timeout by itself.
		w.warnAbout(event, "the handler exceeded the subscription's timeout, and may still be running")
	case w.stop.grace.Err() != nil:
		w.warnAbout(event, "the handler outlasted the stop, so its event is retried once the claim has expired")
	case w.wasCancelled(err):
		w.warnAbout(event, cancelledWarning)
		w.record(request, event, request.statement("release_request"))
	default:
		w.record(request, event, w.failure(request, event, err))
	}
}

// record tries until the request's deadline, because no rollback has undone the handler's work.
func (w *worker[Tx]) record(request request, event Event, statement string) {
	for {
		w.recording <- struct{}{}
		err := w.lender.queryOnce(w.stop.last, statement)
		<-w.recording

		if err == nil {
			return
		}
		if SQLState(err) == lostRequest || request.isOverdue() || w.stop.last.Err() != nil {
			w.warnAbout(event, "cannot record the attempt's outcome, so its event may be delivered again",
				"type", errorType(err), "sqlstate", SQLState(err))
			return
		}
		sleep(w.stop.last, recordingRetry)
	}
}

// renewClaims runs until the worker returns. It does not wait for the polls, which stop while all slots are busy.
func (w *worker[Tx]) renewClaims() {
	ctx := w.stop.last
	sleep(ctx, renewalInterval)
	for ctx.Err() == nil {
		next := time.Now().Add(renewalInterval)
		var tokens []string
		for token := range w.renewed.Range {
			tokens = append(tokens, token.(string))
		}

		if len(tokens) > 0 {
			w.renew(ctx, tokens)
		}
		sleep(ctx, time.Until(next))
	}
}

func (w *worker[Tx]) renew(ctx context.Context, tokens []string) {
	ctx, cancel := context.WithTimeout(ctx, renewalLimit)
	defer cancel()

	loan, err := w.lender.borrow(ctx)
	if err != nil && ctx.Err() != nil {
		return // The worker's handlers may have all the connections. serve then keeps the claims alive.
	}
	if err == nil {
		defer loan.release()
		_, err = loan.queryUntil(ctx, fmt.Sprintf("SELECT token::text FROM %s(%s, 0, '{%s}', %s)",
			claimFunction, w.arguments, strings.Join(tokens, ","), w.id))
	}

	if err != nil && w.stop.last.Err() == nil {
		w.warn(ctx, "the worker cannot renew the claims of running handlers, and will retry", "error", message(err))
	}
}
