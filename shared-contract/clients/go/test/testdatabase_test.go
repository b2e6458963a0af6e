package test

import (
	"os"
	"path/filepath"
	"testing"

	"countersign"

	"github.com/jackc/pgx/v5"
)

func TestPrepareTestDatabase(t *testing.T) {
	d := newDatabase(t, "destinations.shop.topic = 'shop'")
	d.write("contracts/shop.order.placed.v1.schema.json", "\uFEFF"+schema)
	d.write("contracts/shop.order.placed.v1.toml", "\uFEFFdestination = 'shop'\r\n# aggregate = 'no'\r\naggregate = \"order\"\r\n")
	contracts := os.DirFS(filepath.Join(d.directory, "contracts"))

	tx := must(d.Begin())
	check(countersign.PrepareTestDatabaseSQL(ctx, tx, contracts))
	must(d.outbox().AppendSQL(ctx, tx, "shop.order.placed", "a", 1, Placed{42}))
	check(tx.Commit())
	equal(t, d.committed(), "{} {42}")
	equal(t, d.column("SELECT aggregate_type FROM countersign.outbox_contract"), "{order}")

	connection := must(pgx.Connect(ctx, d.url))
	defer connection.Close(ctx)
	check(pgx.BeginFunc(ctx, connection, func(tx pgx.Tx) error { return countersign.PrepareTestDatabase(ctx, tx, contracts) }))
	equal(t, d.committed(), "{} {}")
}
