package test

import (
	"context"
	"database/sql"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"countersign"
	"countersign/test/orders"

	"github.com/jackc/pgx/v5"
	"gorm.io/gorm"
)

func placeWithSQL(db *sql.DB, outbox *countersign.Outbox, id string, total int, placed any) error {
	tx := must(db.BeginTx(ctx, nil))
	defer tx.Rollback()
	if _, err := tx.ExecContext(ctx, "INSERT INTO orders VALUES ($1, $2)", id, total); err != nil {
		return err
	}
	if _, err := outbox.AppendSQL(ctx, tx, "shop.order.placed", id, 1, placed); err != nil {
		return err
	}
	return tx.Commit()
}

func placeWithGORM(db *gorm.DB, outbox *countersign.Outbox, id string, total int, placed any) error {
	return db.Transaction(func(tx *gorm.DB) error {
		if err := tx.Create(&Order{ID: id, Total: total}).Error; err != nil {
			return err
		}
		_, err := outbox.AppendSQL(ctx, countersign.GORM(tx), "shop.order.placed", id, 1, placed)
		return err
	})
}

func placeWithSqlc(db *sql.DB, outbox *countersign.Outbox, id string, total int, placed any) error {
	queries, tx := orders.New(db), must(db.BeginTx(ctx, nil))
	defer tx.Rollback()
	if err := queries.WithTx(tx).SaveOrder(ctx, orders.SaveOrderParams{ID: id, Total: int32(total)}); err != nil {
		return err
	}
	if _, err := outbox.AppendSQL(ctx, tx, "shop.order.placed", id, 1, placed); err != nil {
		return err
	}
	return tx.Commit()
}

func placeWithPgx(db *pgx.Conn, outbox *countersign.Outbox, id string, total int, placed any) error {
	return pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "INSERT INTO orders VALUES ($1, $2)", id, total); err != nil {
			return err
		}
		_, err := outbox.Append(ctx, tx, "shop.order.placed", id, 1, placed)
		return err
	})
}

type Line struct {
	SKU      string `json:"sku"`
	Quantity int    `json:"quantity"`
}

type OrderPlaced struct {
	Customer string `json:"customer"`
	Total    string `json:"total"`
	Lines    []Line `json:"lines"`
}

var orderPlaced = countersign.EventType[OrderPlaced]{Contract: "shop.order.placed", Version: 1}

func placeTyped(tx pgx.Tx, outbox *countersign.Outbox) error {
	placed := OrderPlaced{Customer: "Ada", Total: "19.90", Lines: []Line{{SKU: "tea", Quantity: 2}}}
	_, err := orderPlaced.Append(ctx, outbox, tx, "order-3", 1, placed)
	return err
}

func bill(ctx context.Context, tx *sql.Tx, event countersign.TypedEvent[OrderPlaced]) error {
	_, err := tx.ExecContext(ctx, "INSERT INTO bills VALUES ($1, $2)", event.AggregateID, event.Payload.Total)
	return err
}

func applyTyped(db *sql.DB, event countersign.Event) error {
	inbox := countersign.Inbox{Consumer: "billing"}
	handlers := countersign.Handlers[*sql.Tx]{countersign.On(orderPlaced, bill)}
	_, err := inbox.DispatchSQL(ctx, db, event, handlers)
	return err
}

func TestGuideExamples(t *testing.T) {
	d := newDatabase(t, "destinations.shop.topic = 'shop'")
	succeed(t, d.command("countersign", "init", "sample"))
	t.Chdir(filepath.Join(d.directory, "sample"))
	connection := must(pgx.Connect(ctx, d.url))
	check(pgx.BeginFunc(ctx, connection, func(tx pgx.Tx) error {
		return countersign.PrepareTestDatabase(ctx, tx, os.DirFS("messaging/contracts"))
	}))

	outbox, err := countersign.Load(os.DirFS("messaging/contracts"))
	placed := map[string]any{"customer": "Ada", "total": "19.90", "lines": []map[string]any{{"sku": "tea", "quantity": 2}}}
	check(err)
	check(placeWithSQL(d.DB, outbox, "a", 1, placed))
	check(placeWithGORM(openGORM(d, false), outbox, "b", 2, placed))
	check(placeWithSqlc(d.DB, outbox, "c", 3, placed))
	check(placeWithPgx(connection, outbox, "d", 4, placed))
	equal(t, d.committed(), "{1,2,3,4} {19.90,19.90,19.90,19.90}")
	must(d.Exec("DELETE FROM orders"))
	equal(t, countersign.SQLState(placeWithSQL(d.DB, outbox, "a", 1, placed)), "23505")

	tx := must(connection.Begin(ctx))
	ids, err := outbox.AppendMany(ctx, tx,
		countersign.NewEvent("shop.order.placed", "order-1", 1, placed),
		countersign.NewEvent("shop.order.placed", "order-2", 1, placed, countersign.TenantID("acme")))
	equal(t, []any{len(ids), err, tx.Commit(ctx)}, "[2 <nil> <nil>]")

	var envelope []byte
	check(pgx.BeginFunc(ctx, connection, func(tx pgx.Tx) error { return placeTyped(tx, outbox) }))
	check(d.QueryRow("SELECT envelope_bytes FROM countersign.outbox_event ORDER BY position DESC").Scan(&envelope))
	must(d.Exec("CREATE TABLE bills (id text, total numeric)"))
	check(applyTyped(d.DB, must(countersign.EventFromWebhook(envelope))))
	equal(t, d.column("SELECT id || ':' || total FROM bills"), "{order-3:19.90}")

	recording, err := countersign.LoadRecording(os.DirFS("messaging/contracts"))
	outbox = recording.Outbox // give this to the code under test
	id, _ := outbox.AppendSQL(ctx, nil, "shop.order.placed", "order-1", 1, placed)
	events := recording.Events()
	check(err)
	equal(t, events[0].ID, id)
}

func TestRecordsWithoutADatabase(t *testing.T) {
	t.Chdir("../../..")
	recording, err := countersign.LoadRecording(os.DirFS("messaging/contracts"))
	outbox := recording.Outbox // give this to the code under test
	id, _ := outbox.AppendSQL(ctx, nil, "shop.order.placed", "order-1", 1, Placed{42}, countersign.Version(2))
	events := recording.Events()

	check(err)
	equal(t, len(events) == 1 && events[0].ID == id && events[0].Sequence == 1, "true")
	equal(t, string(events[0].Payload), `{"total":42}`)
	equal(t, events[0].Options, "map[event_index:0 version:2]")
	_, err = outbox.Append(ctx, nil, "shop.order.placed", "order-1", 2, struct{}{}, countersign.Version(2))
	equal(t, errors.As(err, new(*countersign.Refused)) && len(recording.Events()) == 1, "true")
}

func TestRecordsABatchOfTheNewestVersion(t *testing.T) {
	recording := must(countersign.LoadRecording(os.DirFS("../../../messaging/contracts")))
	outbox := recording.WithNewestVersion()
	var tx pgx.Tx
	ids, err := outbox.AppendMany(ctx, tx,
		countersign.NewEvent("shop.order.placed", "order-1", 1, Placed{42}),
		countersign.NewEvent("shop.order.placed", "order-2", 1, Placed{7}, countersign.TenantID("acme")))

	check(err)
	equal(t, ids[1], recording.Events()[1].ID)
	equal(t, recording.Events()[1].Options, "map[event_index:0 tenant_id:acme version:2]")
	_, err = outbox.AppendMany(ctx, tx, countersign.NewEvent("shop.order.placed", "a", 1, Placed{1}),
		countersign.NewEvent("shop.order.placed", "a", 2, Placed{1}, countersign.Version(1)))
	equal(t, errors.As(err, new(*countersign.Refused)) && len(recording.Events()) == 2, "true")
	_, err = recording.Append(ctx, tx, "shop.order.placed", "a", 1, Placed{1})
	equal(t, errors.As(err, new(*countersign.Refused)), "true")
}

func TestGuideExamplesAreShortAndComeFromTheTests(t *testing.T) {
	words := func(text string) string { return strings.Join(strings.Fields(text), " ") }
	sources := words(string(must(os.ReadFile("guide_test.go"))) + string(must(os.ReadFile("consumers_test.go"))) +
		string(must(os.ReadFile("metadata_test.go"))) + string(must(os.ReadFile("workerkill_test.go"))) +
		string(must(os.ReadFile("outside_test.go"))) + string(must(os.ReadFile("tableworker/tracing.go"))))
	guide := string(must(os.ReadFile("../../../../docs/guides/go.md")))
	examples := regexp.MustCompile("(?s)```go\n(.*?)\n```").FindAllStringSubmatch(guide, -1)
	equal(t, len(examples), "22")
	for _, example := range examples {
		limit := 15
		if strings.Contains(example[1], "process") || strings.Contains(example[1], "StartSpan") { // These recipes are longer.
			limit = 30
		}
		if strings.Count(example[1], "\n") >= limit || !strings.Contains(sources, words(example[1])) {
			t.Error(example[1])
		}
	}
}

// Go builds the module's zip from the repository, so this covers the package too.
func TestInstallsFromAGitURL(t *testing.T) {
	d, _ := withContract(t)
	repository := t.TempDir()
	check(os.CopyFS(filepath.Join(repository, "shared-contract/clients/go"), os.DirFS("..")))
	run := func(program string, arguments ...string) string {
		command := d.command(program, arguments...)
		// Git maps the module's URL to the local repository, so nothing is fetched from that host.
		command.Env = append(command.Env, "GOPRIVATE=git.invalid", "GIT_ALLOW_PROTOCOL=https:file", "GIT_CONFIG_COUNT=1",
			"GIT_CONFIG_KEY_0=url.file://"+repository+".insteadOf", "GIT_CONFIG_VALUE_0=https://git.invalid/countersign")
		return succeed(t, command)
	}
	run("git", "-C", repository, "init")
	run("git", "-C", repository, "add", ".")
	run("git", "-C", repository, "-c", "user.name=test", "-c", "user.email=test@git.invalid", "commit", "-m", "Client")
	commit := run("git", "-C", repository, "rev-parse", "HEAD")

	d.write("go.sum", string(must(os.ReadFile("../go.sum"))))
	d.write("main.go", `package main
		import ("context"; "database/sql"; "os"; "countersign"; _ "github.com/jackc/pgx/v5/stdlib")
		func main() {
			outbox, _ := countersign.Load(os.DirFS("contracts"))
			db, _ := sql.Open("pgx", os.Getenv("DATABASE_URL"))
			tx, _ := db.Begin()
			outbox.AppendSQL(context.Background(), tx, "shop.order.placed", "a", 1, map[string]int{"total": 7})
			tx.Commit()
		}`)
	run("go", "mod", "init", "shop")
	run("go", "mod", "edit", "-require", "countersign@v0.0.0",
		"-replace", "countersign=git.invalid/countersign.git/shared-contract/clients/go@"+commit)
	run("go", "run", "-mod=mod", ".")
	equal(t, d.committed(), "{} {7}")
	if graph := run("go", "mod", "graph"); regexp.MustCompile("gorm|kafka|franz|lib/pq").MatchString(graph) {
		t.Error("users inherit a test dependency:", graph)
	}
}
