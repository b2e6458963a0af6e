package test

import (
	"bytes"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"strings"
	"testing"

	"countersign"

	"gorm.io/gorm"
)

type hookedOrder struct {
	ID     string
	Total  int
	append func(tx *gorm.DB) error
}

func (hookedOrder) TableName() string { return "orders" }

func (o *hookedOrder) AfterCreate(tx *gorm.DB) error { return o.append(tx) }

func (o *hookedOrder) AfterUpdate(tx *gorm.DB) error { return o.append(tx) }

func TestAGORMHookKeepsTheCommitOrder(t *testing.T) {
	d, outbox := withContract(t)
	db := openGORM(d, false)
	must(d.Exec(saveOrder, "a", 0))
	update := func(db *gorm.DB, total int, then func() error) error {
		return db.Save(&hookedOrder{"a", total, func(tx *gorm.DB) error {
			_, err := outbox.AppendSQL(ctx, countersign.GORM(tx), "shop.order.placed", "a", countersign.Unsequenced, Placed{total})
			return errors.Join(err, then())
		}}).Error
	}
	second, nothing := make(chan error, 1), func() error { return nil }
	check(update(db, 1, func() error {
		go func() { second <- update(db, 2, nothing) }()
		waitUntil(t, func() bool {
			return len(second) > 0 || "{}" != d.column(
				"SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'")
		})
		return nil
	}))
	check(<-second)
	equal(t, update(db, 3, func() error { return errAbandon }), "abandon")
	equal(t, d.committed(), "{2} {1,2}")

	err := update(db.Session(&gorm.Session{SkipDefaultTransaction: true}), 4, nothing)
	equal(t, []any{errors.Is(err, countersign.ErrNoTransaction), d.committed()}, "[true {4} {1,2}]")
}

func TestGORMDryRun(t *testing.T) {
	d, outbox := withContract(t)
	db := openGORM(d, false)
	dry := db.Session(&gorm.Session{DryRun: true})
	var log bytes.Buffer
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(slog.New(slog.NewTextHandler(&log, nil)))
	create := func(db *gorm.DB, total int, handle func(*gorm.DB) countersign.SQLTx) (id string, err error) {
		created := db.Create(&hookedOrder{"a", total, func(tx *gorm.DB) error {
			must(outbox.AppendManySQL(ctx, handle(tx)))
			id, err = outbox.AppendSQL(ctx, handle(tx), "shop.order.placed", "a", countersign.Unsequenced, Placed{total})
			return err
		}})
		return id, created.Error
	}
	aware := func(tx *gorm.DB) countersign.SQLTx { return countersign.GORM(tx) }

	equal(t, must(create(dry, 1, aware)), "")
	_, err := create(dry, -1, aware)
	equal(t, errors.As(err, new(*countersign.Refused)), "true")
	equal(t, d.committed(), "{} {}")
	must(create(db, 1, aware))
	equal(t, d.committed(), "{1} {1}")
	equal(t, log.String(), "")

	must(create(dry, 2, func(tx *gorm.DB) countersign.SQLTx { return tx.Statement.ConnPool }))
	equal(t, strings.Contains(log.String(), "its transaction has written no row"), "true")

	for _, wrong := range []any{db, d.DB, nil, (*gorm.DB)(nil)} {
		_, err := outbox.AppendSQL(ctx, countersign.GORM(wrong), "shop.order.placed", "b", 1, Placed{1})
		equal(t, errors.Is(err, countersign.ErrNoTransaction), "true")
	}
}

// wrappedPool has Commit and Rollback outside a transaction too, as the pools of some GORM plugins do.
type wrappedPool struct{ *sql.DB }

func (wrappedPool) Commit() error   { return nil }
func (wrappedPool) Rollback() error { return nil }

type wrappedTx struct{ *sql.Tx }

func (wrappedTx) BeginTx() {}

func TestAWrapperThatCanBeginIsProbed(t *testing.T) {
	d, outbox := withContract(t)
	_, err := outbox.AppendSQL(ctx, wrappedPool{d.DB}, "shop.order.placed", "a", 1, Placed{1})
	equal(t, errors.Is(err, countersign.ErrNoTransaction), "true")
	tx := must(d.Begin())
	must(outbox.AppendSQL(ctx, wrappedTx{tx}, "shop.order.placed", "a", 1, Placed{2}))
	check(tx.Commit())
	equal(t, d.committed(), "{} {2}")
}

func TestAnUnrecognizedHandleGivesTheSupportedOnes(t *testing.T) {
	d, outbox := withContract(t)
	_, withoutPgx := outbox.Append(ctx, nil, "shop.order.placed", "a", 1, Placed{1})
	_, withoutInbox := countersign.Inbox{Consumer: "billing"}.Receive(ctx, nil, countersign.Event{ID: "e-1"})
	failures := []error{withoutPgx, withoutInbox}
	for _, handle := range []countersign.SQLTx{nil, (*sql.Tx)(nil), d.DB, countersign.GORM("other")} {
		_, err := outbox.AppendSQL(ctx, handle, "shop.order.placed", "a", 1, Placed{1})
		failures = append(failures, err)
	}
	for _, err := range failures {
		equal(t, errors.Is(err, countersign.ErrNoTransaction), "true")
		equal(t, regexp.MustCompile(`pgx\.Tx.*\*sql\.Tx.*GORM`).MatchString(fmt.Sprint(err)), "true")
	}
}
