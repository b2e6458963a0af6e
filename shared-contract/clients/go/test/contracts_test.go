package test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/fstest"

	"countersign"

	"github.com/jackc/pgx/v5"
)

func TestFindsTheContractsInOneSubdirectory(t *testing.T) {
	root := fstest.MapFS{}
	must(countersign.Load(root))
	for _, directory := range []string{"messaging/contracts", ".git/copy", "node_modules/copy"} {
		root[directory+"/shop.order.placed.v1.schema.json"] = &fstest.MapFile{Data: []byte(schema)}
	}
	must(must(countersign.LoadRecording(root)).Append(ctx, nil, "shop.order.placed", "a", 1, Placed{42}))
	root["other/shop.order.placed.v1.schema.json"] = &fstest.MapFile{Data: []byte(schema)}
	_, err := countersign.LoadRecording(root)
	equal(t, err, "several directories have contracts; pass one of them, with fs.Sub: messaging/contracts, other")
}

func TestChecksTheContractsWithTheBusinessRole(t *testing.T) {
	d, outbox := withContract(t)
	connection := must(pgx.Connect(ctx, d.url))
	defer connection.Close(ctx)
	must(connection.Exec(ctx, "SET ROLE countersign_business"))
	check(outbox.CheckContracts(ctx, connection))
	check(outbox.CheckContractsSQL(ctx, d.DB))
	check(must(countersign.LoadRecording(fstest.MapFS{})).CheckContracts(ctx, nil))
	equal(t, errors.As(must(countersign.Load(fstest.MapFS{})).CheckContracts(ctx, connection), new(*countersign.ContractMismatch)), "true")

	d.write("contracts/shop.order.placed.v2.schema.json", schema)
	for _, err := range []error{d.outbox().CheckContracts(ctx, connection), d.outbox().CheckContractsSQL(ctx, d.DB)} {
		var mismatch *countersign.ContractMismatch
		if !errors.As(err, &mismatch) {
			t.Fatal(err)
		}
		equal(t, mismatch.Findings, "[shop.order.placed.v2: not published in this database; run `countersign contracts publish`]")
	}
}

func TestTheHintNamesAnUndeclaredFieldAndTheVersion(t *testing.T) {
	d, _ := withContract(t)
	d.write("contracts/shop.order.placed.v2.schema.json", strings.Replace(schema, "additional", "unevaluated", 1))
	hint := func(payload any, version int) string {
		tx := must(d.Begin())
		defer tx.Rollback()
		_, single := d.outbox().AppendSQL(ctx, tx, "shop.order.placed", "a", 1, payload, countersign.Version(version))
		_, batch := d.outbox().AppendManySQL(ctx, tx, countersign.NewEvent("shop.order.placed", "a", 1, payload, countersign.Version(version)))
		equal(t, batch.(*countersign.BatchError).Refused.Hint, single.(*countersign.Refused).Hint)
		return strings.Split(single.(*countersign.Refused).Hint, ";")[0]
	}
	for _, version := range []int{1, 2} {
		equal(t, hint(map[string]int{"coupon": 1}, version), fmt.Sprintf("version %d of shop.order.placed does not declare payload/coupon", version))
	}
	equal(t, hint(Placed{-1}, 1), "")
}

func TestTheHintNamesTheVersionForANewField(t *testing.T) {
	closed := func(fields string) *fstest.MapFile {
		return &fstest.MapFile{Data: []byte(`{"properties": {` + fields + `}, "additionalProperties": false}`)}
	}
	outbox := must(countersign.LoadRecording(fstest.MapFS{
		"a.b.v1.schema.json": closed(""), "a.b.v2.schema.json": closed(""), "a.b.v3.schema.json": closed(`"coupon": {}`),
	}))
	names := func(version int, field, remedy string) bool {
		_, err := outbox.Append(ctx, nil, "a.b", "a", 1, map[string]int{field: 1}, countersign.Version(version))
		return strings.Contains(err.(*countersign.Refused).Hint, remedy)
	}
	equal(t, []bool{names(1, "coupon", "; version 3 accepts the payload"), names(3, "note", "add version 4 with")}, "[true true]")
}
