package countersign

import (
	"context"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
)

// After the time, it takes the parameters of appendEvent except the sequence and the index.
const scheduleEvent = `SELECT countersign.schedule($1::timestamptz, $2, $3, $4::text, $5::integer, $6, $7::timestamptz,
	$8, $9, $10, $11, $12, $13)`

// Schedule stores an event that enters the outbox at deliverAt, or at once if that has passed, and returns its id. The
// errors are those of [Outbox.Append], and the zero time is rejected.
func (o *Outbox) Schedule(
	ctx context.Context, tx pgx.Tx, deliverAt time.Time, contract, aggregateID string, payload any, options ...Option,
) (string, error) {
	return o.Append(ctx, tx, contract, aggregateID, Unsequenced, payload, dueAt(deliverAt, options)...)
}

// ScheduleSQL is [Outbox.Schedule] on the handles of [Outbox.AppendSQL].
func (o *Outbox) ScheduleSQL(
	ctx context.Context, tx SQLTx, deliverAt time.Time, contract, aggregateID string, payload any, options ...Option,
) (string, error) {
	return o.AppendSQL(ctx, tx, contract, aggregateID, Unsequenced, payload, dueAt(deliverAt, options)...)
}

func dueAt(deliverAt time.Time, options []Option) []Option {
	return append(slices.Clip(options), say("deliver_at", deliverAt))
}

// CancelScheduled cancels a scheduled event in the transaction. It returns false if the event is unknown or has entered
// the outbox. Pass the event's [TenantID], if it has one; other options are ignored.
func (o *Outbox) CancelScheduled(ctx context.Context, tx pgx.Tx, eventID string, options ...Option) (bool, error) {
	return o.cancel(ctx, pgxTransaction{tx}, eventID, options)
}

// CancelScheduledSQL is [Outbox.CancelScheduled] on the handles of [Outbox.AppendSQL].
func (o *Outbox) CancelScheduledSQL(ctx context.Context, tx SQLTx, eventID string, options ...Option) (bool, error) {
	return o.cancel(ctx, sqlTransaction{tx}, eventID, options)
}

func (o *Outbox) cancel(ctx context.Context, tx transaction, eventID string, options []Option) (bool, error) {
	tenant := o.arguments(ctx, OutgoingEvent{options: options})["tenant_id"]
	if o.recorder != nil {
		return o.recorder.remove(eventID, tenant), nil
	}
	if isDryRun(tx) {
		return false, nil
	}
	cancelled, err := run(ctx, tx, "SELECT countersign.cancel_scheduled($1, $2)::text", eventID, tenant)
	return err == nil && cancelled == "true", err
}
