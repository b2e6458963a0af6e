package countersign

import (
	"context"
	"database/sql"

	"github.com/jackc/pgx/v5"
)

// Dispatch is [Inbox.Handle] with a set of handlers. It also returns false for a Kafka record whose contract is not in
// the set, and its error can also be [ErrInvalidPayload], [ErrMissingHandler] or [ErrInvalidHandlers].
func (i Inbox) Dispatch(ctx context.Context, db PgxDB, event Event, handlers Handlers[pgx.Tx]) (bool, error) {
	return handlers.dispatch(ctx, event, func(handler func(pgx.Tx) error) (bool, error) {
		return i.Handle(ctx, db, event, handler)
	})
}

// DispatchSQL is [Inbox.Dispatch] for database/sql.
func (i Inbox) DispatchSQL(ctx context.Context, db *sql.DB, event Event, handlers Handlers[*sql.Tx]) (bool, error) {
	return handlers.dispatch(ctx, event, func(handler func(*sql.Tx) error) (bool, error) {
		return i.HandleSQL(ctx, db, event, handler)
	})
}

// DispatchTx is [Inbox.Dispatch] for the transactions of [HandleTx].
func DispatchTx[Tx ownTx](
	ctx context.Context, inbox Inbox, begin func(context.Context) (Tx, error), event Event, handlers Handlers[Tx],
) (bool, error) {
	return handlers.dispatch(ctx, event, func(handler func(Tx) error) (bool, error) {
		return HandleTx(ctx, inbox, begin, event, handler)
	})
}

// DispatchGORM is [Inbox.Dispatch] for a *gorm.DB.
func DispatchGORM[DB gormDB[DB]](ctx context.Context, inbox Inbox, db DB, event Event, handlers Handlers[DB]) (bool, error) {
	return handlers.dispatch(ctx, event, func(handler func(DB) error) (bool, error) {
		return HandleGORM(ctx, inbox, db, event, handler)
	})
}

// dispatch passes the event's handler to handle, unless the set ignores the event.
func (h Handlers[Tx]) dispatch(ctx context.Context, event Event, handle func(func(Tx) error) (bool, error)) (bool, error) {
	if err := h.check(); err != nil || h.ignores(event) {
		return false, err
	}
	return handle(func(tx Tx) error { return h.apply(ctx, tx, event) })
}
