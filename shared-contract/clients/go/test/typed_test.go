package test

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"countersign"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kgo"
	"gorm.io/gorm"
)

var (
	placedV2     = countersign.EventType[Placed]{Contract: "shop.order.placed", Version: 2}
	billingInbox = countersign.Inbox{Consumer: "billing"}
	farFuture    = time.Date(2100, 1, 1, 0, 0, 0, 0, time.UTC)
	billPlaced   = countersign.On(placedV2, func(ctx context.Context, tx *sql.Tx, event countersign.TypedEvent[Placed]) error {
		_, err := tx.ExecContext(ctx, "INSERT INTO orders VALUES ($1, $2)", event.ID, event.Payload.Total)
		return err
	})
)

func webhookEvent(contract string, version int, payload string, options ...countersign.Option) countersign.Event {
	options = append(options, countersign.Version(version))
	body, _, err := countersign.SignedWebhook(secret, countersign.NewEvent(contract, "a", 1, json.RawMessage(payload), options...))
	check(err)
	return must(countersign.EventFromWebhook(body))
}

func kafkaEvent(id, contract, version string, value []byte) countersign.Event {
	var headers []kgo.RecordHeader
	for name, text := range map[string]string{"id": id, "aggregate-id": "a", "contract-id": contract, "payload-version": version} {
		headers = append(headers, kgo.RecordHeader{Key: name, Value: []byte(text)})
	}
	return must(countersign.EventFromKafka(value, headers, time.Time{}))
}

// envelopes returns the members of each stored event, separated by slashes.
func (d database) envelopes(members ...string) string {
	return d.column(`SELECT concat_ws('/', e::json ->> '` + strings.Join(members, `', e::json ->> '`) + `')
		FROM countersign.outbox_event, convert_from(envelope_bytes, 'UTF8') e ORDER BY position`)
}

func TestTypedEvents(t *testing.T) {
	d, _ := withContract(t)
	must(d.Exec("SELECT countersign.publish_contract('shop.order.placed', 2, 'shop', 'order', true, '7 days', 'internal', $1)", schema))
	d.write("contracts/shop.order.placed.v2.schema.json", schema)
	outbox, connection := d.outbox(), must(pgx.Connect(ctx, d.url))
	defer connection.Close(ctx)

	const next, receipts = countersign.Unsequenced, "SELECT count(*) FROM countersign.inbox_receipt"
	dispatch := func(event countersign.Event, routes ...countersign.Route[*sql.Tx]) (bool, error) {
		return billingInbox.DispatchSQL(ctx, d.DB, event, routes)
	}
	run := func(name string, test func(*testing.T)) {
		must(d.Exec(`DELETE FROM orders; DELETE FROM countersign.outbox_event; DELETE FROM countersign.outbox_waiting;
			DELETE FROM countersign.outbox_scheduled; DELETE FROM countersign.inbox_receipt`))
		t.Run(name, test)
	}

	run("an event type gives the contract and the version", func(t *testing.T) {
		placedV1 := countersign.EventType[Placed]{Contract: placedV2.Contract}
		tx := must(connection.Begin(ctx))
		must(placedV2.Append(ctx, outbox, tx, "a", 1, Placed{1}))
		must(outbox.WithNewestVersion().AppendMany(ctx, tx, placedV2.NewEvent("a", 2, Placed{2}), placedV1.NewEvent("a", 3, Placed{3})))
		must(placedV2.Schedule(ctx, outbox, tx, farFuture, "a", Placed{}))
		must(placedV2.ScheduleByKey(ctx, outbox, tx, "reminder", farFuture, "a", Placed{}))
		check(tx.Commit(ctx))

		sqlTx := must(d.Begin())
		must(placedV2.AppendSQL(ctx, outbox, sqlTx, "a", 4, Placed{4}))
		must(placedV2.ScheduleSQL(ctx, outbox, sqlTx, farFuture, "a", Placed{}))
		must(placedV2.ScheduleByKeySQL(ctx, outbox, sqlTx, "reminder", farFuture, "a", Placed{}))
		check(sqlTx.Commit())

		equal(t, d.committed()+d.envelopes("payloadVersion"), "{} {1,2,3,4}{2,2,1,2}")
		equal(t, d.column("SELECT payload_version FROM countersign.outbox_scheduled"), "{2,2,2}")
	})

	run("another version aborts the transaction", func(t *testing.T) {
		tx := must(connection.Begin(ctx))
		_, err := placedV2.Append(ctx, outbox, tx, "a", 1, Placed{1}, countersign.Version(1))
		equal(t, err, "shop.order.placed is refused: version: the event type has version 2; omit the option")
		equal(t, tx.Commit(ctx), pgx.ErrTxCommitRollback.Error())
	})

	run("each handler gets its own payload type", func(t *testing.T) {
		var payloads []string
		byName := countersign.OnContract(placedV2.Contract, func(_ context.Context, _ *sql.Tx, event countersign.Event) error {
			payloads = append(payloads, string(event.Payload))
			return nil
		})
		for version := 1; version <= 2; version++ {
			event := webhookEvent(placedV2.Contract, version, `{"total":7,"added":1}`)
			equal(t, []bool{must(dispatch(event, byName, billPlaced)), must(dispatch(event, byName, billPlaced))}, "[true false]")
		}
		equal(t, []any{payloads, d.committed()}, `[[{"total":7,"added":1}] {7} {}]`)
	})

	run("every kind of transaction takes a set", func(t *testing.T) {
		event := func() countersign.Event { return webhookEvent(placedV2.Contract, 2, `{"total":7}`) }
		must(billingInbox.Dispatch(ctx, connection, event(), countersign.Handlers[pgx.Tx]{
			countersign.On(placedV2, func(ctx context.Context, tx pgx.Tx, event countersign.TypedEvent[Placed]) error {
				_, err := tx.Exec(ctx, "INSERT INTO orders VALUES ($1, $2)", event.ID, event.Payload.Total)
				return err
			})}))
		must(countersign.DispatchGORM(ctx, billingInbox, openGORM(d, false), event(), countersign.Handlers[*gorm.DB]{
			countersign.On(placedV2, func(_ context.Context, tx *gorm.DB, event countersign.TypedEvent[Placed]) error {
				return tx.Create(&Order{ID: event.ID, Total: event.Payload.Total}).Error
			})}))
		begin := func(ctx context.Context) (*sql.Tx, error) { return d.BeginTx(ctx, nil) }
		must(countersign.DispatchTx(ctx, billingInbox, begin, event(), countersign.Handlers[*sql.Tx]{billPlaced}))
		equal(t, d.committed()+d.column(receipts), "{7,7,7} {}{3}")
	})

	run("an invalid payload is a permanent failure", func(t *testing.T) {
		type Paid struct {
			Placed
			At time.Time
		}
		paid := countersign.On(countersign.EventType[Paid]{Contract: "paid"},
			func(context.Context, *sql.Tx, countersign.TypedEvent[Paid]) error { return nil })

		for payload, finding := range map[string]string{
			`{"total":4242.5}`: "total: expected int", `{"at":"4242"}`: "payload: cannot be unmarshaled (*time.ParseError)",
			`[4242]`: "payload: expected test.Paid",
		} {
			_, err := dispatch(webhookEvent("paid", 1, payload, countersign.EventID("e-1")), paid)
			if !errors.Is(err, countersign.ErrInvalidPayload) || !countersign.IsPermanentFailure(err) ||
				!strings.Contains(err.Error(), finding) || strings.Contains(err.Error(), "4242") {
				t.Error(payload, err)
			}
		}
		equal(t, d.column(receipts), "{0}")
	})

	run("a missing handler is a temporary failure", func(t *testing.T) {
		for _, test := range []struct {
			event   countersign.Event
			problem string
		}{
			{webhookEvent(placedV2.Contract, 3, "{}"), "version 3 of shop.order.placed"},
			{kafkaEvent("e-1", placedV2.Contract, "3", []byte("{}")), "version 3 of shop.order.placed"},
			{webhookEvent("paid", 1, "{}"), "the contract paid"},
			{countersign.Event{ID: "e-2", Contract: "paid"}, "the contract paid"},
			{kafkaEvent("e-3", "", "", []byte("{}")), "names no contract"},
		} {
			_, err := dispatch(test.event, billPlaced)
			if !errors.Is(err, countersign.ErrMissingHandler) || countersign.IsPermanentFailure(err) || !strings.Contains(err.Error(), test.problem) {
				t.Error(test.event, err)
			}

			isApplied := must(billingInbox.HandleSQL(ctx, d.DB, test.event, func(*sql.Tx) error { return nil }))
			equal(t, []bool{isApplied, must(dispatch(test.event, billPlaced))}, "[true false]") // a duplicate needs no handler
		}
	})

	run("a Kafka consumer ignores a contract without a handler", func(t *testing.T) {
		equal(t, []any{must(dispatch(kafkaEvent("e-1", "paid", "1", []byte("{}")), billPlaced)), d.column(receipts)}, "[false {0}]")
	})

	run("a tombstone is not parsed", func(t *testing.T) {
		equal(t, []any{must(dispatch(kafkaEvent("e-1", placedV2.Contract, "2", nil), billPlaced)), d.committed()}, "[true {0} {}]")
	})

	run("rejects a wrong handler set", func(t *testing.T) {
		for _, routes := range []countersign.Handlers[*sql.Tx]{
			nil, {billPlaced, billPlaced}, {countersign.On[*sql.Tx](placedV2, nil)}, {countersign.Route[*sql.Tx]{}},
		} {
			_, err := dispatch(kafkaEvent("e-1", "paid", "1", nil), routes...)
			equal(t, errors.Is(err, countersign.ErrInvalidHandlers) && !countersign.IsPermanentFailure(err), "true")
		}
	})

	run("an event inherits from its cause", func(t *testing.T) {
		causedBy := countersign.CausedBy(webhookEvent("paid", 1, "{}",
			countersign.EventID("e-1"), countersign.CorrelationID("request-1"), countersign.TenantID("acme")))
		tx := must(connection.Begin(ctx))
		must(placedV2.Append(ctx, outbox, tx, "a", next, Placed{}, causedBy))
		must(outbox.AppendMany(ctx, tx,
			placedV2.NewEvent("a", next, Placed{}, countersign.TenantID("globex"), causedBy, countersign.CorrelationID("request-2")),
			placedV2.NewEvent("a", next, Placed{}, countersign.CausedBy(countersign.Event{ID: "e-2"}))))
		must(placedV2.Schedule(ctx, outbox, tx, farFuture, "a", Placed{}, causedBy))
		check(tx.Commit(ctx))

		equal(t, d.envelopes("correlationId", "causationId", "tenantId"), "{request-1/e-1/acme,request-2/e-1/globex,e-2/e-2}")
		equal(t, d.column("SELECT tenant_scope FROM countersign.outbox_scheduled"), "{acme}")
	})

	run("a strict outbox normalizes inherited ids but no tenant", func(t *testing.T) {
		appendAfter := func(cause countersign.Event) error {
			return pgx.BeginFunc(ctx, connection, func(tx pgx.Tx) error {
				_, err := placedV2.Append(ctx, outbox, tx, "a", next, Placed{}, countersign.CausedBy(cause))
				return err
			})
		}
		var cases []struct{ Given, Stored string }
		check(json.Unmarshal(must(os.ReadFile("../../../golden/request-ids.json")), &cases))

		var expected []string
		for _, ids := range cases {
			check(appendAfter(countersign.Event{ID: ids.Given, CorrelationID: ids.Given}))
			expected = append(expected, ids.Stored+"/"+ids.Stored)
		}
		equal(t, d.envelopes("correlationId", "causationId"), "{"+strings.Join(expected, ",")+"}")
		equal(t, strings.Contains(fmt.Sprint(appendAfter(countersign.Event{ID: "e-1", TenantID: "a b"})), "tenant_id: must be"), "true")
	})
}

func TestTheCompilerRejectsAWrongPayload(t *testing.T) {
	// These flags are those of test.sh, whose compiled packages the build can then reuse.
	output, _ := exec.Command("go", "build", "-gcflags=all=-N -l -dwarf=false", "./testdata/mistakes").CombinedOutput()

	var marked, reported []string
	for index, line := range strings.Split(string(must(os.ReadFile("testdata/mistakes/mistakes.go"))), "\n") {
		if strings.HasSuffix(line, "// wrong") {
			marked = append(marked, fmt.Sprint(index+1))
		}
	}
	for _, match := range regexp.MustCompile(`(?m)^\S*mistakes\.go:(\d+):.*Paid`).FindAllSubmatch(output, -1) {
		reported = append(reported, string(match[1]))
	}
	if len(marked) == 0 || fmt.Sprint(reported) != fmt.Sprint(marked) {
		t.Errorf("expected errors in the lines %v:\n%s", marked, output)
	}
}
