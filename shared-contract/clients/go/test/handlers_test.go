package test

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"strings"
	"testing"

	"countersign"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/uptrace/bun"
	"github.com/uptrace/bun/dialect/pgdialect"
	"github.com/uptrace/bun/driver/pgdriver"
	"gorm.io/gorm"
)

const writeEffect = "INSERT INTO orders VALUES ('effect', 1)"

// handlerTx is a handler's transaction in any framework.
type handlerTx struct {
	exec             func(statement string) error
	commit, rollback func() error
	savepoint        func(statement string) error
	ctx              context.Context
	cancel           context.CancelFunc
}

// handleFunc calls the inbox of one framework.
type handleFunc func(context.Context, countersign.Event, func(handlerTx) error) (bool, error)

func handleWithPgx(db countersign.PgxDB) handleFunc {
	return func(ctx context.Context, event countersign.Event, handler func(handlerTx) error) (bool, error) {
		return inbox.Handle(ctx, db, event, func(tx pgx.Tx) error {
			return handler(handlerTx{
				exec:     func(statement string) error { _, err := tx.Exec(ctx, statement); return err },
				commit:   func() error { return tx.Commit(ctx) },
				rollback: func() error { return tx.Rollback(ctx) },
				savepoint: func(statement string) error {
					return pgx.BeginFunc(ctx, tx, func(tx pgx.Tx) error { _, err := tx.Exec(ctx, statement); return err })
				},
			})
		})
	}
}

func handleWithSQL(t *testing.T, db *sql.DB) handleFunc {
	t.Cleanup(func() { db.Close() })
	return func(ctx context.Context, event countersign.Event, handler func(handlerTx) error) (bool, error) {
		return inbox.HandleSQL(ctx, db, event, func(tx *sql.Tx) error {
			return handler(sqlHandlerTx(ctx, tx))
		})
	}
}

func handleWithBun(t *testing.T, url string) handleFunc {
	db := bun.NewDB(openPgdriver(t, url), pgdialect.New())
	begin := func(ctx context.Context) (bun.Tx, error) { return db.BeginTx(ctx, nil) }
	return func(ctx context.Context, event countersign.Event, handler func(handlerTx) error) (bool, error) {
		return countersign.HandleTx(ctx, inbox, begin, event, func(tx bun.Tx) error { return handler(sqlHandlerTx(ctx, tx)) })
	}
}

func openPgdriver(t *testing.T, url string) *sql.DB {
	db := sql.OpenDB(pgdriver.NewConnector(pgdriver.WithDSN(url), pgdriver.WithInsecure(true)))
	t.Cleanup(func() { db.Close() })
	return db
}

// handleWithWrapper hides the *sql.Tx, as ent's generated code does.
func handleWithWrapper(db *sql.DB) handleFunc {
	begin := func(ctx context.Context) (opaqueTx, error) {
		tx, err := db.BeginTx(ctx, nil)
		return opaqueTx{tx}, err
	}
	return func(ctx context.Context, event countersign.Event, handler func(handlerTx) error) (bool, error) {
		return countersign.HandleTx(ctx, inbox, begin, event, func(tx opaqueTx) error { return handler(sqlHandlerTx(ctx, tx)) })
	}
}

type anyTx interface {
	countersign.SQLTx
	driver.Tx
	ExecContext(context.Context, string, ...any) (sql.Result, error)
}

type opaqueTx struct{ anyTx }

// alteringTx gives the inbox an answer that is not a boolean.
type alteringTx struct{ anyTx }

func (tx alteringTx) QueryContext(ctx context.Context, query string, arguments ...any) (*sql.Rows, error) {
	return tx.anyTx.QueryContext(ctx, strings.Replace(query, "))::text", "))::int", 1), arguments...)
}

func sqlHandlerTx(ctx context.Context, tx anyTx) handlerTx {
	exec := func(statement string) error { _, err := tx.ExecContext(ctx, statement); return err }
	return handlerTx{exec: exec, commit: tx.Commit, rollback: tx.Rollback, savepoint: func(statement string) error {
		check(exec("SAVEPOINT nested"))
		err := exec(statement)
		if err != nil {
			check(exec("ROLLBACK TO nested"))
		}
		return err
	}}
}

func handleWithGORM(db *gorm.DB) handleFunc {
	return func(ctx context.Context, event countersign.Event, handler func(handlerTx) error) (bool, error) {
		return countersign.HandleGORM(ctx, inbox, db, event, func(tx *gorm.DB) error {
			return handler(handlerTx{
				exec:     func(statement string) error { return tx.Exec(statement).Error },
				commit:   func() error { return tx.Commit().Error },
				rollback: func() error { return tx.Rollback().Error },
				savepoint: func(statement string) error {
					return tx.Transaction(func(tx *gorm.DB) error { return tx.Exec(statement).Error })
				},
			})
		})
	}
}

// Whatever a handler does with its transaction, the error is nil only if the event's effect has committed once.
func TestOnlyACommittedEventIsAcknowledged(t *testing.T) {
	d := newDatabase(t, "destinations.shop.topic = 'shop'")
	pool := must(pgxpool.New(ctx, d.url))
	defer pool.Close()
	t.Setenv("PGSSLMODE", "prefer")
	ended, aborted, anyError := countersign.ErrTransactionEnded, countersign.ErrTransactionAborted, errors.New("any error")
	const open = "FROM pg_stat_activity WHERE datname = current_database() AND state = 'idle in transaction'"

	// What each handler does after its write, and the error that the call must return.
	handlers := map[string]struct {
		run  func(handlerTx) error
		want error
	}{
		"behaves": {func(handlerTx) error { return nil }, nil},
		"savepoints": {func(tx handlerTx) error {
			equal(t, countersign.SQLState(tx.savepoint(writeEffect)), "23505")
			return tx.savepoint("SELECT 1")
		}, nil},
		"commit":                     {func(tx handlerTx) error { return tx.commit() }, ended},
		"swallowed commit":           {func(tx handlerTx) error { _ = tx.commit(); return nil }, ended},
		"commit as text":             {func(tx handlerTx) error { return tx.exec("COMMIT") }, ended},
		"swallowed commit as text":   {func(tx handlerTx) error { _ = tx.exec("COMMIT"); return nil }, ended},
		"rollback":                   {func(tx handlerTx) error { return tx.rollback() }, ended},
		"rollback as text":           {func(tx handlerTx) error { return tx.exec("ROLLBACK") }, ended},
		"write in a new transaction": {func(tx handlerTx) error { check(tx.exec("ROLLBACK AND CHAIN")); return tx.exec(writeEffect) }, ended},
		"swallowed unique violation": {func(tx handlerTx) error { _ = tx.exec(writeEffect); return nil }, aborted},
		"statement after an error":   {func(tx handlerTx) error { _ = tx.exec(writeEffect); return tx.exec("SELECT 1") }, aborted},
		"error":                      {func(handlerTx) error { return errAbandon }, errAbandon},
		"panic":                      {func(handlerTx) error { panic(errAbandon) }, errAbandon},
		"cancellation":               {func(tx handlerTx) error { tx.cancel(); return nil }, context.Canceled},
		"hang until cancelled":       {func(tx handlerTx) error { go tx.cancel(); <-tx.ctx.Done(); return nil }, context.Canceled},
		"hang until a timeout": {func(tx handlerTx) error {
			check(tx.exec("SET LOCAL statement_timeout = 20"))
			_ = tx.exec("SELECT pg_sleep(600)")
			return nil
		}, aborted},
		"blocked until disconnected": {func(handlerTx) error {
			equal(t, d.column("SELECT pg_terminate_backend(pid) "+open), "{t}")
			waitUntil(t, func() bool { return d.column("SELECT pid "+open) == "{}" })
			return nil
		}, anyError},
	}
	stored := func() string {
		return d.column("SELECT id FROM orders UNION ALL SELECT event_id FROM countersign.inbox_receipt")
	}
	for name, handle := range map[string]handleFunc{
		"pgx":                   handleWithPgx(pool),
		"database/sql pgx":      handleWithSQL(t, must(sql.Open("pgx", d.url))),
		"database/sql pq":       handleWithSQL(t, must(sql.Open("postgres", d.url))),
		"database/sql pgdriver": handleWithSQL(t, openPgdriver(t, d.url)),
		"bun":                   handleWithBun(t, d.url),
		"wrapper":               handleWithWrapper(d.DB),
		"GORM":                  handleWithGORM(openGORM(d, false)),
		"GORM prepared":         handleWithGORM(openGORM(d, true)),
	} {
		deliver := func(event countersign.Event, run func(handlerTx) error) (applied bool, err error) {
			ctx, cancel := context.WithCancel(ctx)
			t.Cleanup(cancel)
			defer func() {
				if panicked := recover(); panicked != nil {
					err = fmt.Errorf("panic: %w", panicked.(error))
				}
			}()
			return handle(ctx, event, func(tx handlerTx) error {
				tx.ctx, tx.cancel = ctx, cancel
				check(tx.exec(writeEffect))
				return run(tx)
			})
		}
		for title, handler := range handlers {
			t.Run(name+"/"+title, func(t *testing.T) {
				must(d.Exec("DELETE FROM orders; DELETE FROM countersign.inbox_receipt"))
				if title == "hang until a timeout" && (name == "bun" || name == "database/sql pgdriver") {
					handler.want = driver.ErrBadConn // pgdriver closes its connection after a timeout.
				}
				var kept handlerTx
				applied, err := deliver(received, func(tx handlerTx) error { kept = tx; return handler.run(tx) })
				equal(t, kept.exec("INSERT INTO orders VALUES ('late', 1)") != nil, "true")
				if !errors.Is(err, handler.want) && (handler.want != anyError || err == nil) || countersign.IsPermanentFailure(err) {
					t.Errorf("got %v, want %v", err, handler.want)
				}
				equal(t, applied, fmt.Sprint(err == nil))
				equal(t, stored(), map[bool]string{true: "{effect,e-1}", false: "{}"}[err == nil])
				equal(t, must(deliver(received, handlers["behaves"].run)), fmt.Sprint(err != nil))
				equal(t, stored(), "{effect,e-1}")
			})
		}
		_, err := deliver(countersign.Event{ID: received.ID, Content: []byte("other")}, nil)
		equal(t, errors.Is(err, countersign.ErrIdentityCollision) && countersign.IsPermanentFailure(err), "true")
		_, err = deliver(countersign.Event{Content: []byte("no id")}, nil)
		equal(t, errors.Is(err, countersign.ErrMalformedEvent) && strings.Contains(err.Error(), "event_id"), "true")
		_, err = handle(ctx, countersign.Event{ID: "e-2", Content: []byte("other")}, func(tx handlerTx) error { return tx.exec(writeEffect) })
		equal(t, countersign.IsPermanentFailure(err), "true")
	}
	t.Run("a failed login is not permanent", func(t *testing.T) {
		url := d.url + "?timezone=Nowhere/Else"
		unavailable := must(pgxpool.New(ctx, url))
		defer unavailable.Close()
		for _, handle := range []handleFunc{handleWithPgx(unavailable), handleWithBun(t, url),
			handleWithSQL(t, must(sql.Open("pgx", url))), handleWithSQL(t, must(sql.Open("postgres", url)))} {
			_, err := handle(ctx, received, nil)
			equal(t, []any{countersign.SQLState(err), countersign.IsPermanentFailure(err)}, "[22023 false]")
		}
	})
	t.Run("an altered answer is not a duplicate", func(t *testing.T) {
		must(d.Exec("DELETE FROM orders; DELETE FROM countersign.inbox_receipt"))
		begin := func(context.Context) (alteringTx, error) { return alteringTx{must(d.Begin())}, nil }
		_, err := countersign.HandleTx(ctx, inbox, begin, received, nil)
		equal(t, []any{strings.Contains(fmt.Sprint(err), "unexpected value"), stored()}, "[true {}]")
	})
	t.Run("refuses an open transaction and DryRun", func(t *testing.T) { testRefusals(t, d, pool) })
}

func testRefusals(t *testing.T, d database, pool *pgxpool.Pool) {
	must(d.Exec("DELETE FROM orders; DELETE FROM countersign.inbox_receipt"))
	pooled := must(pool.Acquire(ctx))
	defer pooled.Release()
	db := openGORM(d, false)
	pgxTx, gormTx := must(pooled.Begin(ctx)), db.Begin()
	must(pgxTx.Exec(ctx, saveOrder, "a", 1))
	check(gormTx.Create(&Order{"b", 2}).Error)
	nothing := func(handlerTx) error { return nil }
	for _, handle := range []handleFunc{handleWithPgx(pooled), handleWithPgx(pooled.Conn()), handleWithGORM(gormTx)} {
		_, err := handle(ctx, received, nothing)
		equal(t, errors.Is(err, countersign.ErrAlreadyInTransaction), "true")
	}
	check(errors.Join(pgxTx.Commit(ctx), gormTx.Commit().Error))
	equal(t, d.committed(), "{1,2} {}")

	_, err := handleWithGORM(db.Session(&gorm.Session{DryRun: true}))(ctx, received, nothing)
	equal(t, errors.Is(err, countersign.ErrNoTransaction), "true")
	equal(t, must(handleWithPgx(pooled.Conn())(ctx, received, nothing)), "true")
}

func TestPgdriverCannotCommitAfterARejectedAppend(t *testing.T) {
	d, outbox := withContract(t)
	db := openPgdriver(t, d.url)
	for id, total := range map[string]int{"a": -1, " b": 1} {
		tx := must(db.Begin())
		must(outbox.AppendSQL(ctx, tx, "shop.order.placed", "valid", 1, Placed{1}))
		_, err := outbox.AppendSQL(ctx, tx, "shop.order.placed", id, 1, Placed{total})
		equal(t, []any{errors.As(err, new(*countersign.Refused)), tx.Commit() != nil}, "[true true]")
	}
}
