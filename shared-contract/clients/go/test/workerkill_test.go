package test

import (
	"context"
	"database/sql"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"testing"

	"countersign"
)

// runWorker is the guide's worker.
func runWorker(db *sql.DB) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	inbox := countersign.Inbox{Consumer: "billing"}
	handlers := countersign.Handlers[*sql.Tx]{countersign.On(orderPlaced, bill)}
	db.SetMaxIdleConns(8) // with the default of 2, a busy worker keeps reconnecting
	return inbox.RunSQL(ctx, db, handlers, countersign.RunOptions{Concurrency: 8})
}

// The test starts its own binary again as the worker.
func TestWorkerAppliesEveryEventOnceThroughAKill(t *testing.T) {
	if url := os.Getenv("WORKER_DATABASE_URL"); url != "" {
		check(runWorker(must(sql.Open("pgx", url))))
		return
	}

	d := newDatabase(t, "destinations.shop.topic = 'shop'")
	d.write("countersign.toml", `environment = "development"
		database = "secret://env/DATABASE_URL"
		contracts = "contracts"
		destinations.shop.broker = "postgresql"
		[subscriptions.billing]
		destination = "shop"
		contracts = ["shop.order.placed"]
		delivery = "worker"
		timeout = "3s"
		retry-schedule = ["100ms", "100ms", "1s", "1s"]`)
	d.write("contracts/shop.order.placed.v1.toml", "aggregate = 'order'\ndestination = 'shop'")
	d.write("contracts/shop.order.placed.v1.schema.json", `{"$schema": "https://json-schema.org/draft/2020-12/schema", "type": "object",
		"properties": {"customer": {"type": "string"}, "total": {"type": "string"}, "lines": {"type": "null"}}, "additionalProperties": false}`)
	succeed(t, d.command("countersign", "contracts", "publish"))

	// While the test holds the lock, handlers wait between their write of a total of 10 and their commit.
	must(d.Exec(`CREATE TABLE bills (id text, total numeric, position serial);
		CREATE FUNCTION pause() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_xact_lock_shared(10); RETURN NEW; END';
		CREATE TRIGGER pause AFTER INSERT ON bills FOR EACH ROW WHEN (NEW.total = 10) EXECUTE FUNCTION pause()`))
	lock := must(d.Conn(ctx))
	defer lock.Close()
	must(lock.ExecContext(ctx, "SELECT pg_advisory_lock(10)"))

	outbox, tx := d.outbox(), must(d.Begin())
	for index := range 400 {
		sequence := index/20 + 1
		must(orderPlaced.AppendSQL(ctx, outbox, tx, fmt.Sprint("order-", index%20), int64(sequence), OrderPlaced{Total: fmt.Sprint(sequence)}))
	}
	check(tx.Commit())

	start := func(command *exec.Cmd) *exec.Cmd {
		command.Env, command.Stderr = append(command.Env, "WORKER_DATABASE_URL="+d.url), t.Output()
		check(command.Start())
		t.Cleanup(func() { _ = command.Process.Kill(); _ = command.Wait() })
		return command
	}
	worker := start(d.command(must(os.Executable()), "-test.run=^"+t.Name()+"$"))
	start(d.command("countersign", "serve"))
	waitUntil(t, func() bool {
		return d.column("SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'advisory' AND query LIKE '%bills%'") != "{}"
	})
	check(worker.Process.Kill())
	_ = worker.Wait()
	must(lock.ExecContext(ctx, "SELECT pg_advisory_unlock(10)"))

	worker = start(d.command(must(os.Executable()), "-test.run=^"+t.Name()+"$"))
	waitUntil(t, func() bool { return d.column("SELECT count(*) FROM countersign.inbox_consumption") == "{400}" })
	check(worker.Process.Signal(syscall.SIGTERM))
	equal(t, worker.Wait(), "<nil>")
	equal(t, d.column("SELECT DISTINCT string_agg(total::text, ' ' ORDER BY position) FROM bills GROUP BY id"),
		`{"1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20"}`)
	equal(t, d.column("SELECT count(*) FROM bills"), "{400}")
}
