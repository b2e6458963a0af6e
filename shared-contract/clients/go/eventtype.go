package countersign

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
)

// versionConflict names the argument that holds the finding for a [Version] other than the event type's.
const versionConflict = "version_conflict"

// EventType binds a contract version to the type of its payload. Append with its methods, and handle it with [On].
type EventType[Payload any] struct {
	Contract string
	// 1 if zero.
	Version int
}

// Append is [Outbox.Append] for an event of this type.
func (t EventType[Payload]) Append(
	ctx context.Context, outbox *Outbox, tx pgx.Tx, aggregateID string, sequence int64, payload Payload, options ...Option,
) (string, error) {
	return outbox.Append(ctx, tx, t.Contract, aggregateID, sequence, payload, t.withVersion(options)...)
}

// AppendSQL is [Outbox.AppendSQL] for an event of this type.
func (t EventType[Payload]) AppendSQL(
	ctx context.Context, outbox *Outbox, tx SQLTx, aggregateID string, sequence int64, payload Payload, options ...Option,
) (string, error) {
	return outbox.AppendSQL(ctx, tx, t.Contract, aggregateID, sequence, payload, t.withVersion(options)...)
}

// NewEvent returns an event of this type for [Outbox.AppendMany], whose batch can mix types.
func (t EventType[Payload]) NewEvent(aggregateID string, sequence int64, payload Payload, options ...Option) OutgoingEvent {
	return NewEvent(t.Contract, aggregateID, sequence, payload, t.withVersion(options)...)
}

// Schedule is [Outbox.Schedule] for an event of this type.
func (t EventType[Payload]) Schedule(
	ctx context.Context, outbox *Outbox, tx pgx.Tx, deliverAt time.Time, aggregateID string, payload Payload, options ...Option,
) (string, error) {
	return outbox.Schedule(ctx, tx, deliverAt, t.Contract, aggregateID, payload, t.withVersion(options)...)
}

// ScheduleSQL is [Outbox.ScheduleSQL] for an event of this type.
func (t EventType[Payload]) ScheduleSQL(
	ctx context.Context, outbox *Outbox, tx SQLTx, deliverAt time.Time, aggregateID string, payload Payload, options ...Option,
) (string, error) {
	return outbox.ScheduleSQL(ctx, tx, deliverAt, t.Contract, aggregateID, payload, t.withVersion(options)...)
}

// ScheduleByKey is [Outbox.ScheduleByKey] for an event of this type.
func (t EventType[Payload]) ScheduleByKey(
	ctx context.Context, outbox *Outbox, tx pgx.Tx, key string, deliverAt time.Time, aggregateID string, payload Payload,
	options ...Option,
) (string, error) {
	return t.Schedule(ctx, outbox, tx, deliverAt, aggregateID, payload, underKey(key, options)...)
}

// ScheduleByKeySQL is [Outbox.ScheduleByKeySQL] for an event of this type.
func (t EventType[Payload]) ScheduleByKeySQL(
	ctx context.Context, outbox *Outbox, tx SQLTx, key string, deliverAt time.Time, aggregateID string, payload Payload,
	options ...Option,
) (string, error) {
	return t.ScheduleSQL(ctx, outbox, tx, deliverAt, aggregateID, payload, underKey(key, options)...)
}

func (t EventType[Payload]) version() int { return cmp.Or(t.Version, 1) }

// withVersion sets the version before the caller's options, and checks after them that it is unchanged.
func (t EventType[Payload]) withVersion(options []Option) []Option {
	check := func(arguments pgx.NamedArgs) {
		if arguments["version"] != t.version() {
			arguments[versionConflict] = fmt.Sprintf("version: the event type has version %d; omit the option", t.version())
		}
	}
	return slices.Concat([]Option{Version(t.version())}, options, []Option{check})
}
