package countersign

import (
	"cmp"
	"context"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/jackc/pgx/v5"
)

const receiveEvent = `SELECT countersign.receive_in_transaction($1, $2, $3::bytea, $4, $5::timestamptz, make_interval(secs => $6))::text`

var (
	// ErrInbox matches the three errors below. Retrying will not help: set the event aside for an operator.
	ErrInbox = ownErrorf("cannot apply the event")
	// ErrMalformedEvent means that the record or request body is not an event in a known wire format.
	ErrMalformedEvent = ownErrorf("%w: it is malformed", ErrInbox)
	// ErrIdentityCollision means that two different events share an id.
	ErrIdentityCollision = ownErrorf("%w: its id was already received with different content", ErrInbox)
	// ErrTooOld means that the event may already have been applied, and its receipt purged.
	ErrTooOld = ownErrorf("%w: it is older than the inbox's retention", ErrInbox)
)

// Inbox deduplicates one consumer's events in the consumer's own transaction. It is safe for concurrent use.
type Inbox struct {
	Consumer string
	// How long receipts are kept: 60 days if zero, and at least 31 days.
	Retention time.Duration
	// If set, it starts a span for each run of a handler.
	Tracer Tracer
}

// Receive records the event in the transaction. It returns true if you must apply the event, and false for a
// duplicate. After an error, the transaction cannot commit. Prefer [Inbox.Handle], which also guards the transaction.
func (i Inbox) Receive(ctx context.Context, tx pgx.Tx, event Event) (bool, error) {
	return i.receive(ctx, pgxTransaction{tx}, event)
}

// ReceiveSQL is [Inbox.Receive] on the handles of [Outbox.AppendSQL].
func (i Inbox) ReceiveSQL(ctx context.Context, tx SQLTx, event Event) (bool, error) {
	return i.receive(ctx, sqlTransaction{tx}, event)
}

func (i Inbox) receive(ctx context.Context, tx transaction, event Event) (bool, error) {
	if isDryRun(tx) {
		return false, nil
	}
	if ids := event.ID + " " + event.TenantID; !utf8.ValidString(ids) || strings.Contains(ids, "\x00") {
		abort(ctx, tx)
		return false, ownErrorf("%w: the event id or tenant id contains NUL or invalid UTF-8", ErrMalformedEvent)
	}

	var writtenAt any
	if !event.WrittenAt.IsZero() {
		writtenAt = event.WrittenAt
	}

	retention := cmp.Or(i.Retention, 60*24*time.Hour).Seconds()
	isNew, err := runBoolean(ctx, tx, receiveEvent, i.Consumer, event.ID, event.Content, event.TenantID, writtenAt, retention)
	switch SQLState(err) {
	case "CS020":
		return false, ownErrorf("event %q: %w; check its producer", event.ID, ErrIdentityCollision)
	case "CS021":
		return false, ownErrorf("event %q: %w; to apply it anyway, clear WrittenAt", event.ID, ErrTooOld)
	case "CS001":
		// A wrong consumer name or retention fails every event, so it must not look like a poison message.
		problem := detail(err)
		if constraint(err) != "event_identity" {
			return false, ownErrorf("invalid inbox settings: %s", problem)
		}
		return false, ownErrorf("%w: %s", ErrMalformedEvent, problem)
	}
	return isNew, err
}
