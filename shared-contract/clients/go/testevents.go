package countersign

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
)

// ErrTooManyEvents means that events remain after [RunHandlersOptions.Limit].
var ErrTooManyEvents = errors.New("events remain after the limit")

// RunHandlersOptions are the settings of [RunHandlers].
type RunHandlersOptions struct {
	// Continues with the events that are not due yet, in the order of their times.
	Scheduled bool
	// The most events to apply, because handlers may append for ever: 1000 if zero.
	Limit int
}

// RunHandlers is for tests without `countersign serve`. It applies the outbox's events of the handlers' contracts in
// order, and then those that the handlers append. It skips the events that the inbox already has, and stops at a
// handler's error. It returns the events that it applied.
//
// [PrepareTestDatabase] must have marked the database, and the test must have committed its events.
func RunHandlers(ctx context.Context, inbox Inbox, db PgxDB, handlers Handlers[pgx.Tx], options RunHandlersOptions) ([]Event, error) {
	query := func(ctx context.Context, statement string) (value string, err error) {
		err = pgx.BeginTxFunc(ctx, db, pgx.TxOptions{}, func(tx pgx.Tx) error {
			return tx.QueryRow(ctx, statement, pgx.QueryExecModeExec).Scan(&value)
		})
		return value, err
	}
	return handlers.runTest(ctx, inbox, options, query, func(event Event) (bool, error) {
		return inbox.Dispatch(ctx, db, event, handlers)
	})
}

// RunHandlersSQL is [RunHandlers] for database/sql.
func RunHandlersSQL(ctx context.Context, inbox Inbox, db *sql.DB, handlers Handlers[*sql.Tx], options RunHandlersOptions) ([]Event, error) {
	begin := func(ctx context.Context) (*sql.Tx, error) { return db.BeginTx(ctx, nil) }
	return RunHandlersTx(ctx, inbox, begin, handlers, options)
}

// RunHandlersTx is [RunHandlers] for the transactions of [HandleTx].
func RunHandlersTx[Tx ownTx](
	ctx context.Context, inbox Inbox, begin func(context.Context) (Tx, error), handlers Handlers[Tx], options RunHandlersOptions,
) ([]Event, error) {
	query := func(ctx context.Context, statement string) (string, error) {
		tx, err := begin(ctx)
		if err != nil {
			return "", err
		}

		value, err := sqlTransaction{tx}.value(ctx, statement)
		if err != nil {
			_ = tx.Rollback()
			return "", err
		}
		return value, tx.Commit()
	}
	return handlers.runTest(ctx, inbox, options, query, func(event Event) (bool, error) {
		return DispatchTx(ctx, inbox, begin, event, handlers)
	})
}

// RunHandlersGORM is [RunHandlers] for a *gorm.DB.
func RunHandlersGORM[DB gormDB[DB]](ctx context.Context, inbox Inbox, db DB, handlers Handlers[DB], options RunHandlersOptions) ([]Event, error) {
	query := func(ctx context.Context, statement string) (string, error) {
		return sqlTransaction{GORM(db)}.value(ctx, statement)
	}
	return handlers.runTest(ctx, inbox, options, query, func(event Event) (bool, error) {
		return DispatchGORM(ctx, inbox, db, event, handlers)
	})
}

func (h Handlers[Tx]) runTest(
	ctx context.Context, inbox Inbox, options RunHandlersOptions, query valueQuery, dispatch func(Event) (bool, error),
) (applied []Event, err error) {
	if err := h.check(); err != nil {
		return nil, err
	}
	next := fmt.Sprintf("SELECT coalesce((SELECT %s FROM countersign.next_test_event(%s, string_to_array(%s, ','), %t)), '')",
		messageColumn, literal(inbox.Consumer), literal(strings.Join(h.contracts(), ",")), options.Scheduled)

	for count, limit := 0, cmp.Or(options.Limit, 1000); ; count++ {
		message, err := query(ctx, next)
		if err != nil || message == "" {
			return applied, err
		}
		if count >= limit {
			return applied, fmt.Errorf("%w of %d: look for handlers that append for ever, or raise Limit", ErrTooManyEvents, limit)
		}

		var isNew bool
		event, err := eventFromMessage(message)
		if err == nil {
			isNew, err = dispatch(event)
		}
		if err != nil {
			return applied, err
		}
		if isNew {
			applied = append(applied, event)
		}
	}
}
