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

// After the key, it takes the parameters of scheduleEvent except the event id.
const scheduleByKey = `SELECT countersign.schedule_by_key($1, $2::timestamptz, $3, $4, $5::text, $6::integer, $7::timestamptz,
	$8, $9, $10, $11, $12, $13)`

const (
	cancelByID  = "SELECT countersign.cancel_scheduled($1, $2)::text"
	cancelByKey = "SELECT countersign.cancel_by_key($1, $2)::text"
)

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

// ScheduleByKey schedules an event in place of the one that is pending under the tenant's key, and returns its new id.
// The errors and options are those of [Outbox.Schedule], without [EventID].
func (o *Outbox) ScheduleByKey(
	ctx context.Context, tx pgx.Tx, key string, deliverAt time.Time, contract, aggregateID string, payload any, options ...Option,
) (string, error) {
	return o.Schedule(ctx, tx, deliverAt, contract, aggregateID, payload, underKey(key, options)...)
}

// ScheduleByKeySQL is [Outbox.ScheduleByKey] on the handles of [Outbox.AppendSQL].
func (o *Outbox) ScheduleByKeySQL(
	ctx context.Context, tx SQLTx, key string, deliverAt time.Time, contract, aggregateID string, payload any, options ...Option,
) (string, error) {
	return o.ScheduleSQL(ctx, tx, deliverAt, contract, aggregateID, payload, underKey(key, options)...)
}

func underKey(key string, options []Option) []Option {
	return append(slices.Clip(options), say("key", key))
}

func dueAt(deliverAt time.Time, options []Option) []Option {
	return append(slices.Clip(options), say("deliver_at", deliverAt))
}

// CancelScheduled cancels a scheduled event in the transaction. It returns false if the event is unknown or has entered
// the outbox. The options are those of [Outbox.CancelByKey].
func (o *Outbox) CancelScheduled(ctx context.Context, tx pgx.Tx, eventID string, options ...Option) (bool, error) {
	return o.cancel(ctx, pgxTransaction{tx}, cancelByID, eventID, options)
}

// CancelScheduledSQL is [Outbox.CancelScheduled] on the handles of [Outbox.AppendSQL].
func (o *Outbox) CancelScheduledSQL(ctx context.Context, tx SQLTx, eventID string, options ...Option) (bool, error) {
	return o.cancel(ctx, sqlTransaction{tx}, cancelByID, eventID, options)
}

// CancelByKey cancels the event that is pending under a key, in the transaction. It returns false if there is none.
//
// It takes the event's tenant from [TenantID] or [CausedBy], and ignores other options. Without a tenant, it fails with
// SQLSTATE CS001 if tenants are required, or if only a tenant has such an event. The tenant "system" means none.
func (o *Outbox) CancelByKey(ctx context.Context, tx pgx.Tx, key string, options ...Option) (bool, error) {
	return o.cancel(ctx, pgxTransaction{tx}, cancelByKey, key, options)
}

// CancelByKeySQL is [Outbox.CancelByKey] on the handles of [Outbox.AppendSQL].
func (o *Outbox) CancelByKeySQL(ctx context.Context, tx SQLTx, key string, options ...Option) (bool, error) {
	return o.cancel(ctx, sqlTransaction{tx}, cancelByKey, key, options)
}

// cancel runs cancelByID or cancelByKey. The name is the id or the key.
func (o *Outbox) cancel(ctx context.Context, tx transaction, query, name string, options []Option) (bool, error) {
	tenant := o.arguments(ctx, OutgoingEvent{options: options})["tenant_id"]
	if o.recorder != nil {
		return o.recorder.remove(tenant, func(event RecordedEvent) bool {
			return query == cancelByID && event.ID == name || query == cancelByKey && event.Options["key"] == name
		}), nil
	}
	if isDryRun(tx) {
		return false, nil
	}
	return runBoolean(ctx, tx, query, name, tenant)
}
