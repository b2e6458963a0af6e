package test

import (
	"context"
	"database/sql"
	"errors"
	"strings"
	"testing"
	"time"

	"countersign"
	"countersign/test/orders"
	"countersign/test/orderspgx"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"
)

const saveOrder = "INSERT INTO orders VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET total = excluded.total"

var errAbandon = errors.New("abandon")

type Order struct {
	ID    string
	Total int
}

// transaction is an open transaction of any framework. One of sql and pgx is set.
type transaction struct {
	sql       countersign.SQLTx
	pgx       pgx.Tx
	outbox    *countersign.Outbox
	write     func(id string, total int) error
	savepoint func(body) error
}

type body func(transaction) error

type framework struct {
	transaction func(body) error
	// Handles outside a transaction. With pgx they do not compile.
	wrong []countersign.SQLTx
}

func (tx transaction) append(ctx context.Context, id string, total int) (err error) {
	if tx.pgx != nil {
		_, err = tx.outbox.Append(ctx, tx.pgx, "shop.order.placed", id, countersign.Unsequenced, Placed{total})
	} else {
		_, err = tx.outbox.AppendSQL(ctx, tx.sql, "shop.order.placed", id, countersign.Unsequenced, Placed{total})
	}
	return err
}

func (tx transaction) appendMany(events ...countersign.OutgoingEvent) ([]string, error) {
	if tx.pgx != nil {
		return tx.outbox.AppendMany(ctx, tx.pgx, events...)
	}
	return tx.outbox.AppendManySQL(ctx, tx.sql, events...)
}

func placed(id string, total int, options ...countersign.Option) countersign.OutgoingEvent {
	return countersign.NewEvent("shop.order.placed", id, countersign.Unsequenced, Placed{total}, options...)
}

func (tx transaction) place(id string, total int) error {
	check(tx.write(id, total))
	return tx.append(ctx, id, total)
}

func (tx transaction) receive(inbox countersign.Inbox, event countersign.Event) (bool, error) {
	if tx.pgx != nil {
		return inbox.Receive(ctx, tx.pgx, event)
	}
	return inbox.ReceiveSQL(ctx, tx.sql, event)
}

func withSQL(t *testing.T, db *sql.DB, outbox *countersign.Outbox, write func(*sql.Tx, string, int) error) framework {
	connection := must(db.Conn(ctx))
	t.Cleanup(func() { connection.Close(); db.Close() })
	return framework{wrong: []countersign.SQLTx{db, connection, nil}, transaction: func(run body) error {
		tx := must(db.Begin())
		defer tx.Rollback()
		open := transaction{sql: tx, outbox: outbox, write: func(id string, total int) error { return write(tx, id, total) }}
		open.savepoint = func(run body) error {
			must(tx.Exec("SAVEPOINT inner_work"))
			err := run(open)
			if err != nil {
				must(tx.Exec("ROLLBACK TO inner_work"))
			}
			return err
		}
		if err := run(open); err != nil {
			return err
		}
		return tx.Commit()
	}}
}

func withGORM(db *gorm.DB, outbox *countersign.Outbox) framework {
	return framework{wrong: []countersign.SQLTx{db.Statement.ConnPool}, transaction: func(run body) error {
		return db.Transaction(func(tx *gorm.DB) error {
			return run(transaction{
				sql: tx.Statement.ConnPool, outbox: outbox, savepoint: withGORM(tx, outbox).transaction,
				write: func(id string, total int) error { return tx.Save(&Order{id, total}).Error },
			})
		})
	}}
}

func withPgx(db interface {
	Begin(context.Context) (pgx.Tx, error)
}, outbox *countersign.Outbox, write func(pgx.Tx, string, int) error) framework {
	return framework{transaction: func(run body) error {
		return pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error {
			return run(transaction{
				pgx: tx, outbox: outbox, savepoint: withPgx(tx, outbox, write).transaction,
				write: func(id string, total int) error { return write(tx, id, total) },
			})
		})
	}}
}

func openGORM(d database, prepare bool) *gorm.DB {
	return must(gorm.Open(
		postgres.New(postgres.Config{Conn: d.DB}), &gorm.Config{PrepareStmt: prepare, Logger: logger.Discard}))
}

func TestFrameworks(t *testing.T) {
	d, outbox := withContract(t)
	pool := must(pgxpool.New(ctx, d.url))
	defer pool.Close()
	exec := func(tx *sql.Tx, id string, total int) error { _, err := tx.Exec(saveOrder, id, total); return err }
	execPgx := func(tx pgx.Tx, id string, total int) error { _, err := tx.Exec(ctx, saveOrder, id, total); return err }
	t.Setenv("PGSSLMODE", "prefer")
	for name, framework := range map[string]framework{
		"pgx":              withPgx(pool, outbox, execPgx),
		"database/sql pgx": withSQL(t, must(sql.Open("pgx", d.url)), outbox, exec),
		"database/sql pq":  withSQL(t, must(sql.Open("postgres", d.url)), outbox, exec),
		"GORM":             withGORM(openGORM(d, false), outbox),
		"GORM prepared":    withGORM(openGORM(d, true), outbox),
		"sqlc": withSQL(t, must(sql.Open("pgx", d.url)), outbox, func(tx *sql.Tx, id string, total int) error {
			return orders.New(d.DB).WithTx(tx).SaveOrder(ctx, orders.SaveOrderParams{ID: id, Total: int32(total)})
		}),
		"sqlc pgx": withPgx(pool, outbox, func(tx pgx.Tx, id string, total int) error {
			return orderspgx.New(pool).WithTx(tx).SaveOrder(ctx, orderspgx.SaveOrderParams{ID: id, Total: int32(total)})
		}),
	} {
		for title, test := range cases {
			t.Run(name+"/"+title, func(t *testing.T) {
				must(d.Exec(`DELETE FROM orders; DELETE FROM countersign.outbox_event; DELETE FROM countersign.outbox_waiting;
					DELETE FROM countersign.inbox_receipt; DELETE FROM countersign.inbox_receipt_horizon`))
				test(t, framework, d)
			})
		}
	}
}

func TestInboxClassifiesARejectionWhateverItsWording(t *testing.T) {
	d, _ := withContract(t)
	// Only the finding about an event now mentions a setting.
	must(d.Exec(`DO $do$ BEGIN EXECUTE replace(replace(pg_get_functiondef('countersign.receive_in_transaction'::regproc),
		'retention: must', 'the period must'), 'event_id: must', 'consumer: its event id must'); END $do$`))
	t.Setenv("PGSSLMODE", "prefer")

	for name, db := range map[string]*sql.DB{
		"pgx":      must(sql.Open("pgx", d.url)),
		"pq":       must(sql.Open("postgres", d.url)),
		"pgdriver": openPgdriver(t, d.url),
	} {
		defer db.Close()
		reject := func(inbox countersign.Inbox, event countersign.Event) error {
			tx := must(db.Begin())
			defer tx.Rollback()
			_, err := inbox.ReceiveSQL(ctx, tx, event)
			return err
		}

		err := reject(countersign.Inbox{Consumer: "billing", Retention: 24 * time.Hour}, received)
		if errors.Is(err, countersign.ErrInbox) || !strings.Contains(err.Error(), "the period must") {
			t.Errorf("%s, short retention: %v", name, err)
		}
		err = reject(inbox, countersign.Event{})
		if !errors.Is(err, countersign.ErrMalformedEvent) || !strings.Contains(err.Error(), "consumer: its event id") {
			t.Errorf("%s, empty id: %v", name, err)
		}
	}
}

// doomed writes a row and ignores the error of fail, which it returns. The commit must fail and leave nothing.
func doomed(t *testing.T, f framework, d database, fail body) (ignored error) {
	t.Helper()
	err := f.transaction(func(tx transaction) error {
		check(tx.write("a", 1))
		ignored = fail(tx)
		return nil
	})
	if ignored == nil || err == nil {
		t.Errorf("the operation returned %v and the commit %v", ignored, err)
	}
	equal(t, d.committed(), "{} {}")
	return ignored
}

var (
	inbox    = countersign.Inbox{Consumer: "billing"}
	received = countersign.Event{ID: "e-1", Content: []byte("\x00\xff")}
)

var cases = map[string]func(*testing.T, framework, database){
	"commit": func(t *testing.T, f framework, d database) {
		check(f.transaction(func(tx transaction) error { return tx.place("a", 1) }))
		equal(t, d.committed(), "{1} {1}")
	},
	"rollback": func(t *testing.T, f framework, d database) {
		equal(t, f.transaction(func(tx transaction) error { check(tx.place("a", 1)); return errAbandon }), "abandon")
		equal(t, d.committed(), "{} {}")
	},
	"caught rejection": func(t *testing.T, f framework, d database) {
		err := doomed(t, f, d, func(tx transaction) error { return tx.append(ctx, "a", -1) })
		equal(t, err, "shop.order.placed is refused: payload/total: minimum 0")
		ended, end := context.WithCancel(ctx)
		end()
		doomed(t, f, d, func(tx transaction) error { return tx.append(ended, "a", 1) })
		doomed(t, f, d, func(tx transaction) error { return tx.append(ctx, "a\x00", 1) })
	},
	"batch": func(t *testing.T, f framework, d database) {
		instant := time.Date(2026, 1, 2, 4, 4, 5, 678_999_999, time.FixedZone("", 3600))
		check(f.transaction(func(tx transaction) error {
			equal(t, must(tx.appendMany()), "[]")
			ids, err := tx.appendMany(placed(`a"<é`, 2, countersign.EventID("e-2"), countersign.OccurredAt(instant)),
				placed(`a"<é`, 1, countersign.EventID("e-1")))
			equal(t, ids, "[e-2 e-1]")
			return err
		}))
		equal(t, d.committed(), "{} {2,1}")
		equal(t, d.column(`SELECT event_id FROM countersign.outbox_event
			WHERE vouched AND convert_from(envelope_bytes, 'UTF8') LIKE '%"a\\"<é"%2026-01-02T03:04:05.678Z%'`), "{e-2}")
	},
	"caught rejection of a batch": func(t *testing.T, f framework, d database) {
		for finding, invalid := range map[string]countersign.OutgoingEvent{
			"payload/total: minimum 0":    placed("b", -1),
			"aggregate_id: must be 1 to":  placed(" b", 1),
			"aggregate_id: must be valid": placed("b\xff", 1),
			"occurred_at: the year":       placed("b", 1, countersign.OccurredAt(time.Unix(1<<40, 0))),
		} {
			err := doomed(t, f, d, func(tx transaction) error {
				_, err := tx.appendMany(placed("a", 1), invalid, placed("c", 1))
				return err
			})
			var batch *countersign.BatchError
			if !errors.As(err, &batch) || batch.Index != 1 || !strings.HasPrefix(batch.Refused.Findings[0], finding) {
				t.Errorf("got %v, want %s", err, finding)
			}
		}
	},
	"busy connection": func(t *testing.T, f framework, d database) {
		doomed(t, f, d, func(tx transaction) error {
			if tx.pgx != nil {
				defer must(tx.pgx.Query(ctx, "SELECT generate_series(1, 3)")).Close()
			} else {
				defer must(tx.sql.QueryContext(ctx, "SELECT generate_series(1, 3)")).Close()
			}
			return tx.append(ctx, "a", 1)
		})
	},
	"wrong handle": func(t *testing.T, f framework, d database) {
		if _, ok := any(&pgxpool.Pool{}).(pgx.Tx); ok {
			t.Error("a pgx pool passes for a transaction")
		}
		for _, handle := range f.wrong {
			err := f.transaction(func(tx transaction) error {
				tx.sql = handle
				_, err := tx.receive(inbox, received)
				equal(t, errors.Is(err, countersign.ErrNoTransaction), "true")
				return tx.place("a", 1)
			})
			equal(t, errors.Is(err, countersign.ErrNoTransaction), "true")
			equal(t, d.committed(), "{} {}")
		}
	},
	"savepoint": func(t *testing.T, f framework, d database) {
		check(f.transaction(func(tx transaction) error {
			check(tx.place("a", 1))
			err := tx.savepoint(func(tx transaction) error { check(tx.place("b", 2)); return tx.place("c", -1) })
			equal(t, errors.As(err, new(*countersign.Refused)), "true")
			return tx.place("d", 4)
		}))
		equal(t, d.committed(), "{1,4} {1,4}")
	},
	// The first writer appends and lingers. The last event must still agree with the row.
	"concurrent updates": func(t *testing.T, f framework, d database) {
		must(d.Exec(saveOrder, "a", 0))
		second := make(chan error, 1)
		check(f.transaction(func(tx transaction) error {
			check(tx.place("a", 1))
			go func() { second <- f.transaction(func(tx transaction) error { return tx.place("a", 2) }) }()
			waitUntil(t, func() bool {
				return len(second) > 0 || "{}" != d.column(
					"SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'")
			})
			return nil
		}))
		check(<-second)
		equal(t, d.committed(), "{2} {1,2}")
	},
	"inbox deduplicates": func(t *testing.T, f framework, d database) {
		var answers []bool
		receive := func(inbox countersign.Inbox, event countersign.Event, outcome error) {
			_ = f.transaction(func(tx transaction) error {
				answers = append(answers, must(tx.receive(inbox, event)))
				return outcome
			})
		}
		receive(inbox, received, errAbandon)
		receive(inbox, received, nil)
		receive(inbox, received, nil)
		receive(countersign.Inbox{Consumer: "shipping"}, received, nil)
		receive(inbox, countersign.Event{ID: received.ID, TenantID: "acme"}, nil)
		equal(t, answers, "[true true false true true]")
	},
	"inbox caught rejection": func(t *testing.T, f framework, d database) {
		must(d.Exec(`INSERT INTO countersign.inbox_receipt VALUES ('billing', '', 'old', '', '2020-01-01');
			SELECT countersign.purge_receipts('billing'); SELECT countersign.receive_in_transaction('billing', 'e-1', 'other')`))
		reject := func(inbox countersign.Inbox, event countersign.Event) error {
			return doomed(t, f, d, func(tx transaction) error { _, err := tx.receive(inbox, event); return err })
		}
		for event, want := range map[*countersign.Event]error{
			&received: countersign.ErrIdentityCollision,
			{ID: "old", WrittenAt: time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC)}: countersign.ErrTooOld,
			{ID: strings.Repeat("e", 513)}:                                      countersign.ErrMalformedEvent,
			{ID: "e\x00"}:                                                       countersign.ErrMalformedEvent,
		} {
			if err := reject(inbox, *event); !errors.Is(err, want) || !errors.Is(err, countersign.ErrInbox) {
				t.Errorf("got %v, want %v", err, want)
			}
		}
		err := reject(countersign.Inbox{Consumer: "billing", Retention: 30 * 24 * time.Hour}, received)
		if errors.Is(err, countersign.ErrInbox) || !strings.Contains(err.Error(), "retention:") {
			t.Error(err)
		}
	},
}
