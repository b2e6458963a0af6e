package countersign

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"fmt"
	"reflect"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
)

// The guard is a holdable cursor whose query fails. COMMIT runs that query, so the transaction can commit only after
// the cursor has been closed, and CLOSE fails in an aborted transaction and in any other transaction.
const (
	earlyCommit  = "countersign: a handler must not commit its transaction"
	declareGuard = "DECLARE countersign_guard NO SCROLL CURSOR WITH HOLD FOR SELECT pg_catalog.current_setting('" + earlyCommit + "')"
	closeGuard   = "CLOSE countersign_guard"
)

// These errors are bugs in the caller or its handler, not in the event, so they do not match [ErrInbox].
var (
	// ErrAlreadyInTransaction means that the connection had an open transaction, which was left untouched.
	ErrAlreadyInTransaction = ownErrorf("the connection is already in a transaction, so the inbox cannot commit the event:" +
		" pass the pool, or end that transaction first")
	// ErrTransactionEnded means that the handler committed or rolled back.
	ErrTransactionEnded = ownErrorf("the handler committed or rolled back its transaction, so the event was not recorded:" +
		" leave both to the inbox, and use a savepoint to undo part of the work;" +
		" writes after the transaction ended may have committed by themselves, and will repeat on a retry")
	// ErrTransactionAborted means that the handler ignored an error that had aborted its transaction.
	ErrTransactionAborted = ownErrorf("the handler continued after an error had aborted its transaction, so nothing was committed:" +
		" return the error, or run the statement that may fail in a savepoint")
)

// PgxDB is a *pgxpool.Pool, a *pgxpool.Conn or a *pgx.Conn.
type PgxDB interface {
	BeginTx(ctx context.Context, options pgx.TxOptions) (pgx.Tx, error)
}

// ownTx is a transaction that the inbox can commit and roll back.
type ownTx interface {
	SQLTx
	driver.Tx
}

// gormDB is a *gorm.DB.
type gormDB[DB any] interface {
	WithContext(context.Context) DB
	Transaction(func(DB) error, ...*sql.TxOptions) error
}

// Handle begins a transaction, records the event, calls the handler unless the event is a duplicate, and commits.
// It returns true if the event was applied now. Acknowledge the event only if the error is nil.
//
// The error is the handler's own, the database's, one that matches [ErrInbox], [ErrAlreadyInTransaction],
// [ErrTransactionEnded] or [ErrTransactionAborted]. A panic rolls the transaction back and continues.
func (i Inbox) Handle(ctx context.Context, db PgxDB, event Event, handler func(pgx.Tx) error) (bool, error) {
	conn, _ := db.(*pgx.Conn)
	if pooled, ok := db.(interface{ Conn() *pgx.Conn }); ok {
		conn = pooled.Conn()
	}
	if conn != nil && !conn.IsClosed() && conn.PgConn().TxStatus() != 'I' {
		return false, ErrAlreadyInTransaction
	}

	tx, err := db.BeginTx(ctx, pgx.TxOptions{})
	if err != nil {
		return false, cannotBegin(err)
	}
	defer func() {
		// With a cancelled context, pgx would close the connection instead of rolling back.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
		defer cancel()
		_ = tx.Rollback(ctx)
	}()

	isNew, err := i.guarded(ctx, pgxTransaction{tx}, event, func() error { return handler(tx) })
	if err == nil {
		err = tx.Commit(ctx)
	}
	return isNew && err == nil, err
}

// HandleSQL is [Inbox.Handle] for database/sql.
func (i Inbox) HandleSQL(ctx context.Context, db *sql.DB, event Event, handler func(*sql.Tx) error) (bool, error) {
	return HandleTx(ctx, i, func(ctx context.Context) (*sql.Tx, error) { return db.BeginTx(ctx, nil) }, event, handler)
}

// HandleTx is [Inbox.Handle] for a transaction that begin returns, such as ent's or bun's, or a *sql.Tx with your own
// options. It must be a new transaction, and not a savepoint. ent's needs the feature flag sql/execquery.
func HandleTx[Tx ownTx](
	ctx context.Context, inbox Inbox, begin func(context.Context) (Tx, error), event Event, handler func(Tx) error,
) (bool, error) {
	tx, err := begin(ctx)
	if err != nil {
		return false, cannotBegin(err)
	}

	committed := false
	defer func() {
		if !committed { // ent would run its rollback hooks even after a commit.
			_ = tx.Rollback()
		}
	}()

	var statements SQLTx = tx
	if inner, ok := field(reflect.ValueOf(tx), "Tx").(*sql.Tx); ok {
		statements = inner // bun's own methods have other placeholders.
	}

	isNew, err := inbox.guarded(ctx, sqlTransaction{statements}, event, func() error { return handler(tx) })
	if err == nil {
		err = tx.Commit()
	}

	committed = err == nil
	return isNew && committed, err
}

// HandleGORM is [Inbox.Handle] for a *gorm.DB.
func HandleGORM[DB gormDB[DB]](ctx context.Context, inbox Inbox, db DB, event Event, handler func(DB) error) (bool, error) {
	// GORM makes the same test to choose a savepoint instead of a transaction.
	if _, nested := GORM(db).(driver.Tx); nested {
		return false, ErrAlreadyInTransaction
	}

	var isNew, hasBegun bool
	err := db.WithContext(ctx).Transaction(func(tx DB) (err error) {
		hasBegun = true
		isNew, err = inbox.guarded(ctx, sqlTransaction{GORM(tx)}, event, func() error { return handler(tx) })
		return err
	})
	if !hasBegun {
		err = cannotBegin(err)
	}
	return isNew && err == nil, err
}

// guarded records the event and runs the handler. If the error is nil, the original transaction is ready to commit.
// Both pgx and lib/pq report a COMMIT that the server answers with ROLLBACK.
func (i Inbox) guarded(ctx context.Context, tx transaction, event Event, handler func() error) (bool, error) {
	if err := tx.exec(ctx, declareGuard); err != nil {
		return false, err
	}

	isNew, err := i.receive(ctx, tx, event)
	if err == nil && isNew {
		err = i.traced(ctx, event, func(context.Context) error { return handler() })
	}
	if err == nil {
		err = tx.exec(ctx, closeGuard)
	}

	return isNew && err == nil, explainMisuse(ctx, err)
}

// explainMisuse wraps an error that shows that the handler ended or aborted its transaction.
func explainMisuse(ctx context.Context, err error) error {
	switch state := SQLState(err); {
	case chainOf(err).isEndless: // Wrapping it would read its message.
	case state == "25P02":
		return fmt.Errorf("%w (%w)", ErrTransactionAborted, err)
	case state == "42704" && strings.Contains(message(err), earlyCommit),
		state == "34000" && strings.Contains(message(err), "countersign_guard"),
		// database/sql also ends a transaction whose context is cancelled.
		ctx.Err() == nil && (isError(err, sql.ErrTxDone) || isError(err, pgx.ErrTxClosed)):
		return fmt.Errorf("%w (%w)", ErrTransactionEnded, err)
	}
	return err
}
