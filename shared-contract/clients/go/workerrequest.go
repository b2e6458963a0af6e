package countersign

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

const (
	// A request's body in Base64, a space, and its headers as a JSON object.
	messageColumn = "encode(body, 'base64') || ' ' || headers"
	// The SQLSTATE for a request that has expired or was withdrawn.
	lostRequest      = "CS022"
	cancelledWarning = "the stop has cancelled the handler, so its event is offered again"
)

// request is one attempt to deliver an event.
type request struct {
	token    string
	deadline time.Time
	// The value of messageColumn. It is empty if it was too large for the claim's result.
	message string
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

func eventFromMessage(message string) (Event, error) {
	encoded, object, _ := strings.Cut(message, " ")
	body, _ := base64.StdEncoding.DecodeString(encoded) // What remains of other text is a malformed event.

	var headers map[string]string
	_ = json.Unmarshal([]byte(object), &headers) // Each of them is optional.

	event, err := EventFromWebhook(body)
	return event.withRequestHeaders(headers), err
}

func (r request) isOverdue() bool { return !time.Now().Before(r.deadline) }

// statement calls a function with the request's token, and then the arguments, which are SQL.
func (r request) statement(function string, arguments ...string) string {
	return fmt.Sprintf("SELECT countersign.%s(%s)::text", function, strings.Join(append([]string{"'" + r.token + "'"}, arguments...), ", "))
}

// deliver applies a request or reports why it could not, and ends the loan. It returns at the request's deadline even
// if the handler does not. If the handler runs outside a transaction, it only returns the event and true.
func (w *worker[Tx]) deliver(stopped context.Context, loan *loan[Tx], request request) (_ Event, isOutside bool) {
	defer loan.release()

	var err error
	if request.message == "" {
		request.message, err = loan.value(stopped, "SELECT "+messageColumn+" FROM countersign.read_request('"+request.token+"')")
		if err != nil {
			w.giveBack(stopped, loan, request, err)
		}
		if request.message == "" {
			return Event{}, false // It was withdrawn or given back.
		}
	}

	event, err := eventFromMessage(request.message)
	if err != nil {
		w.report(loan, w.failure(request, event, err))
		return event, false
	}
	if w.handlers.isOutside(event) {
		return event, true
	}

	switch hasStarted, err := w.apply(loan, request, event); {
	case err == nil:
	case !hasStarted:
		w.giveBack(stopped, loan, request, err)
	case request.isOverdue(): // serve notices a timeout by itself.
		w.warnAbout(event, "the handler exceeded the subscription's timeout, so its transaction was ended")
	case w.wasCancelled(err):
		w.warnAbout(event, cancelledWarning)
		w.report(loan, request.statement("release_request"))
	default:
		w.report(loan, w.failure(request, event, err))
	}
	return event, false
}

// apply runs the handler in its transaction, and reports whether that had begun.
func (w *worker[Tx]) apply(loan *loan[Tx], request request, event Event) (bool, error) {
	ctx, cancel := context.WithDeadline(w.stop.handlers, request.deadline)
	defer cancel()

	// Only the claim's own connection is known to answer. A silent one must not use up the request's time.
	ctx, abandon := context.WithCancelCause(ctx)
	defer abandon(nil)
	overdue := time.AfterFunc(w.startLimit(request), func() { abandon(errOverdue) })
	defer overdue.Stop()

	var hasStarted atomic.Bool
	handle := func(tx Tx) error {
		if !overdue.Stop() {
			return errOverdue
		}
		hasStarted.Store(true)
		w.givenBack.Store(0)
		return w.call(ctx, tx, event)
	}

	ended := make(chan struct{})
	_, err := loan.use(ctx, func(conn workerConn[Tx]) (any, error) {
		defer close(ended)
		return nil, conn.transact(ctx, request.statement("start_request"), request.statement("finish_request"), handle)
	})

	// A stop has discarded the connection. The event is given back after the handler's end, if that comes soon.
	if w.stop.handlers.Err() != nil {
		select {
		case <-ended:
		case <-w.stop.grace.Done():
		}
	}
	return hasStarted.Load(), err
}

// call runs the handler in its span, and returns a panic as an error.
func (w *worker[Tx]) call(ctx context.Context, tx Tx, event Event) (err error) {
	defer func() {
		if value := recover(); value != nil {
			err = &panicError{"the handler", value, panicStack()}
		}
	}()
	return w.inbox.traced(ctx, event, func(ctx context.Context) error { return w.handler(ctx, tx, event) })
}

// wasCancelled reports whether a handler's error is due to the stop, and so costs its event no attempt.
func (w *worker[Tx]) wasCancelled(err error) bool {
	return w.stop.handlers.Err() != nil && verdictOf(err) == nil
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
	w.report(loan, request.statement("release_request"))
	loan.release()
	sleep(ctx, time.Second)
}

// failure logs a handler's error, and returns the statement that records it with all its messages.
func (w *worker[Tx]) failure(request request, event Event, err error) string {
	logFailure(w.stop.last, w.inbox.Consumer, event, err)
	description := literal(chainOf(err).description())

	switch verdict := verdictOf(err).(type) {
	case *RetryLaterError:
		return request.statement("postpone_request", fmt.Sprintf("%f", verdict.Delay.Seconds()))
	case *RejectError:
		return request.statement("reject_request", description)
	}
	return request.statement("report_failure",
		strconv.FormatBool(IsPermanentFailure(err)), description, "nullif("+literal(SQLState(err))+", '')")
}

// report tries the request's own connection first, because the pool may have no other.
func (w *worker[Tx]) report(loan *loan[Tx], statement string) {
	// The statement may offer the request again, which sends no notification.
	defer w.listener.wake()

	ctx := w.stop.last
	if _, err := loan.query(ctx, statement); err == nil {
		return
	}
	loan.discard()

	if err := w.lender.queryOnce(ctx, statement); err != nil {
		w.warn(ctx, "cannot record the attempt's outcome, so its event is retried once the claim has expired", "error", message(err))
	}
}

func (w *worker[Tx]) warnAbout(event Event, text string, details ...any) {
	w.warn(w.stop.last, text, append([]any{"event", event.ID, "contract", event.Contract, "attempt", event.Attempt}, details...)...)
}
