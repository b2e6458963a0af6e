package countersign

import (
	"context"
	"database/sql"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"
)

// errUndo rolls back the receipt of a new event, whose handler has yet to run outside a transaction.
var errUndo = errors.New("the event is new")

// handleFunc is [Inbox.Handle] or a variant, for one database.
type handleFunc[Tx any] func(ctx context.Context, inbox Inbox, event Event, handler func(Tx) error) (bool, error)

// Dispatch is [Inbox.Handle] with a set of handlers. It also returns false for a Kafka record whose contract is not in
// the set, and its error can also be [ErrInvalidPayload], [ErrMissingHandler] or [ErrInvalidHandlers].
//
// A handler of [OnOutsideTransaction] runs first, unless the event is a duplicate, and the event is recorded afterwards.
func (i Inbox) Dispatch(ctx context.Context, db PgxDB, event Event, handlers Handlers[pgx.Tx]) (bool, error) {
	return handlers.dispatch(ctx, i, event, func(ctx context.Context, inbox Inbox, event Event, handler func(pgx.Tx) error) (bool, error) {
		return inbox.Handle(ctx, db, event, handler)
	})
}

// DispatchSQL is [Inbox.Dispatch] for database/sql.
func (i Inbox) DispatchSQL(ctx context.Context, db *sql.DB, event Event, handlers Handlers[*sql.Tx]) (bool, error) {
	return handlers.dispatch(ctx, i, event, func(ctx context.Context, inbox Inbox, event Event, handler func(*sql.Tx) error) (bool, error) {
		return inbox.HandleSQL(ctx, db, event, handler)
	})
}

// DispatchTx is [Inbox.Dispatch] for the transactions of [HandleTx].
func DispatchTx[Tx ownTx](
	ctx context.Context, inbox Inbox, begin func(context.Context) (Tx, error), event Event, handlers Handlers[Tx],
) (bool, error) {
	return handlers.dispatch(ctx, inbox, event, func(ctx context.Context, inbox Inbox, event Event, handler func(Tx) error) (bool, error) {
		return HandleTx(ctx, inbox, begin, event, handler)
	})
}

// DispatchGORM is [Inbox.Dispatch] for a *gorm.DB.
func DispatchGORM[DB gormDB[DB]](ctx context.Context, inbox Inbox, db DB, event Event, handlers Handlers[DB]) (bool, error) {
	return handlers.dispatch(ctx, inbox, event, func(ctx context.Context, inbox Inbox, event Event, handler func(DB) error) (bool, error) {
		return HandleGORM(ctx, inbox, db, event, handler)
	})
}

// dispatch passes the event's handler to handle, unless the set ignores the event.
func (h Handlers[Tx]) dispatch(ctx context.Context, inbox Inbox, event Event, handle handleFunc[Tx]) (bool, error) {
	if err := h.check(); err != nil || h.ignores(event) {
		return false, err
	}

	// The span starts here, because handle could not pass its context on.
	untraced := inbox
	untraced.Tracer = nil
	apply := func(tx Tx) error {
		return inbox.traced(ctx, event, func(ctx context.Context) error { return h.apply(ctx, tx, event) })
	}
	if !h.isOutside(event) {
		return handle(ctx, untraced, event, apply)
	}

	if _, err := handle(ctx, untraced, event, func(Tx) error { return errUndo }); !isError(err, errUndo) {
		return false, err
	}
	if err := apply(*new(Tx)); err != nil {
		return false, err
	}

	// The work is done, so neither a cancelled ctx nor a purge in the meantime may prevent its receipt.
	event.WrittenAt = time.Time{}
	recording, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer cancel()
	_, err := handle(recording, untraced, event, func(Tx) error { return nil })
	return err == nil, err
}
