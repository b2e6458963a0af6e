package test

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/fstest"
	"time"

	"countersign"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
)

type misspelled struct {
	Total int `json:"totl"`
}

func route[Model any](contract string) countersign.Route[*sql.Tx] {
	return countersign.On(countersign.EventType[Model]{Contract: contract},
		func(context.Context, *sql.Tx, countersign.TypedEvent[Model]) error { return nil })
}

func folder(contract, schema string) *countersign.Outbox {
	return must(countersign.Load(fstest.MapFS{contract + ".v1.schema.json": {Data: []byte(schema)}}))
}

// places returns the start of each finding, or the error if it is no mismatch.
func places(err error) string {
	mismatch, ok := errors.AsType[*countersign.HandlerMismatch](err)
	if !ok {
		return fmt.Sprint(err)
	}

	var found []string
	for _, finding := range mismatch.Findings {
		found = append(found, strings.Split(finding, ":")[0])
	}
	return strings.Join(found, " | ")
}

func TestCheckHandlers(t *testing.T) {
	d, _ := withContract(t)
	consumer := must(sql.Open("postgres", d.url+"?sslmode=disable&role=countersign_consumer"))
	defer consumer.Close()
	checked := func(contracts *countersign.Outbox, routes ...countersign.Route[*sql.Tx]) string {
		return places(inbox.CheckHandlersSQL(ctx, consumer, routes, contracts))
	}
	wrongName, wrongMember := route[Placed]("shop.order.plcaed"), route[misspelled]("shop.order.placed")

	t.Run("reports every finding with its remedy and its opt-out", func(t *testing.T) {
		connection := must(pgx.Connect(ctx, d.url))
		defer connection.Close(ctx)

		equal(t, inbox.CheckHandlers(ctx, connection, countersign.Handlers[*sql.Tx]{wrongMember, wrongName}, nil),
			"the handlers do not match their contracts:\nshop.order.plcaed: no such contract is published or given, so its handler may"+
				" never run; correct the name, or call External() on the route if the contract is another team's\n"+
				"shop.order.placed.v1, payload/totl: the schema has no such member, so the field Total of test.misspelled would stay zero;"+
				" tag it with one of total, or with `json:\"-\"`. To keep the model, call Unchecked() on the route")
		equal(t, checked(nil, wrongMember.Unchecked(), wrongName.External()), "<nil>")
		equal(t, checked(nil, wrongMember.External(), wrongName.Unchecked()), "shop.order.plcaed | shop.order.placed.v1, payload/totl")
	})

	t.Run("knows the given and the published contracts", func(t *testing.T) {
		byName := countersign.OnContract("shop.order.sent", func(context.Context, *sql.Tx, countersign.Event) error { return nil })
		equal(t, checked(folder("shop.order.paid", schema), route[misspelled]("shop.order.paid"), billPlaced, byName),
			"shop.order.sent | shop.order.paid.v1, payload/totl")
	})

	t.Run("finds the fields that would stay zero at any depth", func(t *testing.T) {
		type model struct {
			Lines  []struct{ Qty int }
			Prices map[string]*struct{ Cent int }
			*misspelled
			Payment fmt.Stringer
			Hidden  money
		}
		contracts := folder("a.b", `{"properties": {"lines": {"items": {"$ref": "#/$defs/line"}}, "payment": {}, "hidden": {},
			"prices": {"additionalProperties": {"oneOf": [{"properties": {"cents": {}}}, {"type": "null"}]}}},
			"$defs": {"line": {"properties": {"quantity": {}}}}}`)

		equal(t, strings.ReplaceAll(checked(contracts, route[model]("a.b")), "a.b.v1, payload/", ""),
			"Lines/*/Qty | Prices/*/Cent | totl | Payment | Hidden")
	})

	t.Run("accepts correct programs", func(t *testing.T) {
		type tree struct{ Children []*tree }
		type charge struct{ Kind, Card, Reason string }
		const total = `{"properties": {"total": {}, "note": {}}}`

		for name, test := range map[string]struct {
			schema string
			route  countersign.Route[*sql.Tx]
		}{
			"some members":     {total, route[Placed]("a.b")},
			"no tags":          {total, route[*struct{ Total int }]("a.b")},
			"no fields":        {total, route[struct{}]("a.b")},
			"embedded":         {total, route[struct{ *Placed }]("a.b")},
			"a map":            {total, route[map[string]any]("a.b")},
			"own unmarshalers": {total, route[struct{ Total, Note json.RawMessage }]("a.b")},
			"a time":           {`{"properties": {"at": {"properties": {"x": {}}}}}`, route[struct{ At time.Time }]("a.b")},
			"ignored fields": {total, route[struct {
				Placed
				Done  func() `json:"-"`
				cache int
				Rest  map[string]any `json:",embed"`
			}]("a.b")},
			"no listed members": {`{"type": "object"}`, route[misspelled]("a.b")},
			"a pattern":         {`{"properties": {"a": {}}, "patternProperties": {"^tot": {}}}`, route[Placed]("a.b")},
			"typed extras":      {`{"properties": {"a": {}}, "additionalProperties": {"type": "number"}}`, route[Placed]("a.b")},
			"only required":     {`{"properties": {"a": {}}, "required": ["total"]}`, route[Placed]("a.b")},
			"recursion":         {`{"properties": {"children": {"items": {"$ref": "#"}}}}`, route[tree]("a.b")},
			"an anchor": {`{"properties": {"a": {}}, "$ref": "#x", "$defs": {"x": {"$anchor": "x", "properties": {"total": {}}}}}`,
				route[Placed]("a.b")},
			"alternatives": {`{"allOf": [{"properties": {"kind": {}}}], "oneOf": [{"properties": {"card": {}}}],
				"if": true, "then": {"properties": {"reason": {}}}}`, route[charge]("a.b")},
		} {
			if found := checked(folder("a.b", test.schema), test.route); found != "<nil>" {
				t.Errorf("%s: %s", name, found)
			}
		}
	})

	t.Run("a worker checks its models once the database answers", func(t *testing.T) {
		var attempts atomic.Int32
		db := stdlib.OpenDB(*must(pgx.ParseConfig(d.url)), stdlib.OptionBeforeConnect(func(context.Context, *pgx.ConnConfig) error {
			if attempts.Add(1) <= 3 {
				return errAbandon
			}
			return nil
		}))
		defer db.Close()
		limited, cancel := context.WithTimeout(ctx, 20*time.Second)
		defer cancel()

		w := workerTest{T: t, database: d, name: inbox.Consumer}
		w.offer("a", 1, 7, "1 minute")
		equal(t, places(inbox.RunSQL(limited, db, countersign.Handlers[*sql.Tx]{wrongMember, wrongName}, fourSlots)),
			"shop.order.placed.v1, payload/totl")
		equal(t, w.rows("is_claimed", "countersign.inbox_request"), "{f}")
	})

	t.Run("a failure of the check refuses nothing", func(t *testing.T) {
		logged := captureLog(t)
		must(d.Exec("REVOKE ALL ON FUNCTION countersign.published_schemas FROM countersign_consumer"))
		equal(t, []any{checked(folder("a.b", schema), wrongMember, wrongName), logged("not checked")}, "[<nil> 1]")

		w := workerTest{t, d, runWithPgx, "unchecked", nil}
		w.offer("a", 1, 7, "1 minute")
		w.start(1, func(func(string) error, countersign.TypedEvent[Placed]) error { return nil })
		w.await("event_id", "countersign.inbox_consumption", "{a}")
	})

	t.Run("a database without contracts refuses nothing", func(t *testing.T) {
		logged := captureLog(t)
		must(d.Exec("DROP FUNCTION countersign.published_schemas"))

		equal(t, []any{checked(nil, wrongMember, wrongName), logged("not checked")}, "[<nil> 0]")
		equal(t, checked(folder("shop.order.placed", schema), wrongMember, wrongName), "shop.order.plcaed | shop.order.placed.v1, payload/totl")
	})
}

// The contract is published a moment after the schema has appeared, as with `countersign dev`.
func TestWorkerChecksItsModelsAgainstALateSchema(t *testing.T) {
	d, logged := newDatabase(t, "destinations.shop.topic = 'shop'"), captureLog(t)
	must(d.Exec("ALTER SCHEMA countersign RENAME TO absent"))
	limited, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()

	handlers, ended := countersign.Handlers[*sql.Tx]{route[misspelled]("shop.order.placed")}, make(chan error, 1)
	go func() { ended <- inbox.RunSQL(limited, d.DB, handlers, fourSlots) }()
	waitUntil(t, func() bool { return logged("run `countersign migrate`") > 0 })
	must(d.Exec("ALTER SCHEMA absent RENAME TO countersign"))
	waitUntil(t, func() bool { return logged("no subscription named") > 0 })

	must(d.Exec("SELECT countersign.publish_destination('shop', 'shop', 1, 1000000)"))
	must(d.Exec("SELECT countersign.publish_contract('shop.order.placed', 1, 'shop', 'order', true, '7 days', 'internal', $1)", schema))
	equal(t, places(<-ended), "shop.order.placed.v1, payload/totl")
}
