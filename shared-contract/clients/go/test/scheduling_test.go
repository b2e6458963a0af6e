package test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"countersign"
)

func TestSchedulesAndCancelsWithAndWithoutADatabase(t *testing.T) {
	d, stored := withContract(t)
	recording := must(countersign.LoadRecording(os.DirFS(filepath.Join(d.directory, "contracts"))))
	due, acme := time.Date(2100, 1, 1, 9, 0, 0, 0, time.FixedZone("", 7200)), countersign.TenantID("acme")
	for _, outbox := range []*countersign.Outbox{stored, recording.Outbox} {
		tx := must(d.Begin())
		must(outbox.ScheduleSQL(ctx, tx, due, "shop.order.placed", "kept", Placed{1}))
		id := must(outbox.ScheduleSQL(ctx, tx, due, "shop.order.placed", "a", Placed{1}, acme))
		equal(t, must(outbox.CancelScheduledSQL(ctx, tx, id, countersign.TenantID("system"))), "false")
		equal(t, must(outbox.CancelScheduledSQL(ctx, tx, id, acme)), "true")
		equal(t, must(outbox.CancelScheduledSQL(ctx, tx, id, acme)), "false")
		check(tx.Commit())

		tx = must(d.Begin())
		_, err := outbox.ScheduleSQL(ctx, tx, time.Time{}, "shop.order.placed", "a", Placed{1})
		equal(t, errors.As(err, new(*countersign.Refused)), "true")
		check(tx.Rollback())
	}
	equal(t, d.column("SELECT aggregate_id FROM countersign.outbox_scheduled WHERE due_at = '2100-01-01 07:00Z'"), "{kept}")
	equal(t, len(recording.Events()) == 1 && recording.Events()[0].Options["deliver_at"] == due, "true")
}

func TestReplacesAndCancelsByKeyWithAndWithoutADatabase(t *testing.T) {
	d, stored := withContract(t)
	recording := must(countersign.LoadRecording(os.DirFS(filepath.Join(d.directory, "contracts"))))
	due, acme := time.Date(2100, 1, 1, 7, 0, 0, 0, time.UTC), countersign.TenantID("acme")
	var kept []string
	for _, outbox := range []*countersign.Outbox{stored, recording.Outbox} {
		tx := must(d.Begin())
		must(outbox.ScheduleByKeySQL(ctx, tx, "k", due, "shop.order.placed", "a", Placed{1}, acme))
		must(outbox.ScheduleByKeySQL(ctx, tx, "k", due, "shop.order.placed", "a", Placed{1}))
		kept = append(kept, must(outbox.ScheduleByKeySQL(ctx, tx, "k", due, "shop.order.placed", "a", Placed{2})))
		equal(t, must(outbox.CancelByKeySQL(ctx, tx, "k", acme)), "true")
		equal(t, must(outbox.CancelByKeySQL(ctx, tx, "k", acme)), "false")
		check(tx.Commit())

		tx = must(d.Begin())
		_, err := outbox.ScheduleByKeySQL(ctx, tx, "k", due, "shop.order.placed", "a", Placed{1}, countersign.EventID("e"))
		equal(t, errors.As(err, new(*countersign.Refused)), "true")
		check(tx.Rollback())
	}
	equal(t, d.column("SELECT event_id FROM countersign.outbox_scheduled WHERE due_at = '2100-01-01 07:00Z'"), "{"+kept[0]+"}")
	equal(t, len(recording.Events()) == 1 && recording.Events()[0].ID == kept[1], "true")
}

func TestACancelNeedsTheEventsTenantOrItsCause(t *testing.T) {
	d, stored := withContract(t)
	recording := must(countersign.LoadRecording(os.DirFS(filepath.Join(d.directory, "contracts"))))
	caused := countersign.CausedBy(countersign.Event{ID: "cause", TenantID: "acme"})
	for _, outbox := range []*countersign.Outbox{stored, recording.Outbox} {
		tx := must(d.Begin())
		ofAcme := must(outbox.ScheduleByKeySQL(ctx, tx, "k", farFuture, "shop.order.placed", "a", Placed{1}, caused))
		must(outbox.ScheduleByKeySQL(ctx, tx, "k", farFuture, "shop.order.placed", "a", Placed{1}))
		equal(t, must(outbox.CancelByKeySQL(ctx, tx, "k", countersign.TenantID("system"), caused)), "true")
		equal(t, must(outbox.CancelScheduledSQL(ctx, tx, ofAcme, caused)), "true")

		must(outbox.ScheduleByKeySQL(ctx, tx, "k", farFuture, "shop.order.placed", "a", Placed{1}, caused))
		if outbox == stored {
			_, err := outbox.CancelByKeySQL(ctx, tx, "k")
			equal(t, countersign.SQLState(err), "CS001")
		}
		check(tx.Rollback())
	}
}
