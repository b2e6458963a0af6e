package countersign_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"countersign"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

const migrations = "../adapters/outbound/persistence-postgres/migrations/*.sql"

type vector struct {
	Name           string
	Append         map[string]any
	Envelope       string
	EnvelopeSHA256 string `json:"envelope_sha256"`
	Key            string
	Partition      int
	Fields         []string
	Finding, Value string
}

var golden struct {
	Destinations map[string]int
	Contracts    []struct {
		Contract, Destination, Aggregate, Ordering, Sensitivity, Schema string
		RequeueHorizon                                                  string `json:"requeue_horizon"`
		Version                                                         int
	}
	Vectors         []vector
	Refused         []vector
	RefusedBySchema []vector `json:"refused_by_schema"`
}

var (
	connection *pgx.Conn
	outbox     *countersign.Outbox
	ctx        = context.Background()
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// One database for all tests, with the outbox, the golden contracts and a table of orders.
func TestMain(m *testing.M) {
	// Where a service has its folder of contracts.
	if err := os.Chdir("../.."); err != nil {
		panic(err)
	}
	for _, name := range []string{"valid.json", "invalid.json"} {
		if err := json.Unmarshal(must(os.ReadFile("golden/"+name)), &golden); err != nil {
			panic(err)
		}
	}
	outbox = must(countersign.Load(os.DirFS("messaging/contracts")))

	server := must(pgx.ParseConfig(os.Getenv("COUNTERSIGN_TEST_POSTGRES_URL")))
	admin := must(pgx.ConnectConfig(ctx, server))
	name := fmt.Sprintf("client_go_%d", os.Getpid())
	must(admin.Exec(ctx, "CREATE DATABASE "+name+" TEMPLATE template0 ENCODING 'UTF8'"))
	server.Database = name
	connection = must(pgx.ConnectConfig(ctx, server))
	for _, file := range must(filepath.Glob(migrations)) {
		must(connection.Exec(ctx, "BEGIN; "+string(must(os.ReadFile(file)))+"; COMMIT"))
	}
	for destination, partitions := range golden.Destinations {
		must(connection.Exec(ctx, "SELECT countersign.publish_destination($1, $1, $2, 1000000)", destination, partitions))
	}
	for _, one := range golden.Contracts {
		must(connection.Exec(ctx, "SELECT countersign.publish_contract($1, $2, $3, $4, $5, $6::text::interval, $7, $8)",
			one.Contract, one.Version, one.Destination, one.Aggregate, one.Ordering == "aggregate",
			one.RequeueHorizon, one.Sensitivity, one.Schema))
	}
	must(connection.Exec(ctx, "CREATE TABLE orders (id text PRIMARY KEY, total numeric)"))
	must(connection.Exec(ctx, "GRANT ALL ON orders TO countersign_business"))

	code := m.Run()
	must(admin.Exec(ctx, "DROP DATABASE "+name+" WITH (FORCE)"))
	os.Exit(code)
}

// undone runs in a transaction that is rolled back.
func undone(run func(pgx.Tx)) {
	tx := must(connection.Begin(ctx))
	defer tx.Rollback(ctx)
	run(tx)
}

// left counts orders and events, and removes them.
func left() (orders, events int) {
	counts := "SELECT (SELECT count(*) FROM orders), (SELECT count(*) FROM countersign.outbox_event)"
	if err := connection.QueryRow(ctx, counts).Scan(&orders, &events); err != nil {
		panic(err)
	}
	must(connection.Exec(ctx, "DELETE FROM orders; DELETE FROM countersign.outbox_event; DELETE FROM countersign.outbox_waiting"))
	return orders, events
}

// appendGiven appends what a vector says. The hash is the client's own affair.
func appendGiven(tx pgx.Tx, given map[string]any) (string, error) {
	var options []countersign.Option
	for name, option := range map[string]func(string) countersign.Option{
		"event_id": countersign.EventID, "correlation_id": countersign.CorrelationID, "causation_id": countersign.CausationID, "tenant_id": countersign.TenantID,
		"traceparent": countersign.Traceparent, "tracestate": countersign.Tracestate,
		"occurred_at": func(text string) countersign.Option {
			return countersign.OccurredAt(must(time.Parse(time.RFC3339, text)))
		},
	} {
		if text, said := given[name]; said {
			options = append(options, option(text.(string)))
		}
	}
	for name, option := range map[string]func(int) countersign.Option{"version": countersign.Version, "event_index": countersign.EventIndex} {
		if number, said := given[name]; said {
			options = append(options, option(int(number.(float64))))
		}
	}
	return outbox.Append(ctx, tx, given["contract"].(string), given["aggregate_id"].(string),
		int64(given["sequence"].(float64)), json.RawMessage(given["payload"].(string)), options...)
}

func TestAValidAppendMakesItsBytes(t *testing.T) {
	for _, vector := range golden.Vectors {
		t.Run(vector.Name, func(t *testing.T) {
			undone(func(tx pgx.Tx) {
				if id, err := appendGiven(tx, vector.Append); err != nil || id != vector.Append["event_id"] {
					t.Fatal(id, err)
				}
				var envelope, hash, key string
				var partition int
				var vouched bool
				stored := tx.QueryRow(ctx, `SELECT convert_from(envelope_bytes, 'UTF8'), encode(envelope_sha256, 'hex'),
					partition_key_text, lane - first_lane, vouched FROM countersign.outbox_event
					NATURAL JOIN countersign.outbox_contract NATURAL JOIN countersign.outbox_destination`)
				if err := stored.Scan(&envelope, &hash, &key, &partition, &vouched); err != nil {
					t.Fatal(err)
				}
				if envelope != vector.Envelope || hash != vector.EnvelopeSHA256 || key != vector.Key ||
					partition != vector.Partition || !vouched {
					t.Error(envelope, hash, key, partition, vouched)
				}
			})
		})
	}
}

func refusal(t *testing.T, given map[string]any) (refused *countersign.Refused) {
	undone(func(tx pgx.Tx) {
		if _, err := appendGiven(tx, given); !errors.As(err, &refused) {
			t.Fatal(err)
		}
	})
	return refused
}

func TestAnInvalidAppendIsRefusedByName(t *testing.T) {
	for _, one := range golden.Refused {
		if _, said := one.Append["schema_sha256"]; said {
			continue
		}
		t.Run(one.Name, func(t *testing.T) {
			refused := refusal(t, one.Append)
			if slices.Contains(one.Fields, "payload") {
				one.Fields = []string{"payload"} // A client looks at it first.
			}
			for _, field := range one.Fields {
				if !strings.Contains(refused.Error(), field) {
					t.Error(field, refused)
				}
			}
		})
	}
}

func TestWhatBreaksItsSchemaIsRefusedBeforeItIsSent(t *testing.T) {
	for _, one := range golden.RefusedBySchema {
		t.Run(one.Name, func(t *testing.T) {
			refused := refusal(t, one.Append)
			if !slices.Contains(refused.Findings, one.Finding) || strings.Contains(refused.Error(), one.Value) {
				t.Error(refused)
			}
		})
	}
}

type line struct {
	Article  string `json:"article"`
	Quantity int    `json:"quantity"`
}

type orderPlaced struct {
	ID        string    `json:"id"`
	Customer  string    `json:"customer"`
	Total     string    `json:"total"`
	Coupon    string    `json:"coupon,omitempty"`
	Lines     []line    `json:"lines"`
	CreatedAt time.Time `json:"created_at"`
}

func place(connection *pgx.Conn, placed orderPlaced) error {
	outbox, err := countersign.Load(os.DirFS("messaging/contracts"))
	if err != nil {
		return err
	}

	return pgx.BeginFunc(ctx, connection, func(tx pgx.Tx) error {
		_, err := tx.Exec(ctx, "INSERT INTO orders (id, total) VALUES ($1, $2)", placed.ID, placed.Total)
		if err != nil {
			return err
		}
		_, err = outbox.Append(ctx, tx, "shop.order.placed", placed.ID, 1, placed)
		return err
	})
}

func TestARowAndItsEventCommitTogether(t *testing.T) {
	placed := orderPlaced{"7b0e3c52-6d0f-4a53-9b59-0f6f5b1f6a11", "Zoë", "42.50", "", []line{{"tea", 2}}, time.Now()}
	// A service needs no right but to call the function, and may stand behind a pooler.
	for _, mode := range []pgx.QueryExecMode{
		pgx.QueryExecModeCacheStatement, pgx.QueryExecModeExec, pgx.QueryExecModeSimpleProtocol,
	} {
		config := connection.Config()
		config.RuntimeParams["role"] = "countersign_business"
		config.DefaultQueryExecMode = mode
		business := must(pgx.ConnectConfig(ctx, config))
		if err := place(business, placed); err != nil {
			t.Error(mode, err)
		}
		if orders, events := left(); orders != 1 || events != 1 {
			t.Error(mode, orders, events)
		}
		business.Close(ctx)
	}
}

func TestWhoIgnoresARefusalCommitsNothing(t *testing.T) {
	ended, end := context.WithCancel(ctx)
	end()
	for _, one := range []struct {
		ctx     context.Context
		id      string
		payload any
	}{
		{ctx, "a", map[string]any{"total": "42.50"}}, {ctx, "a", map[string]any{"total": math.NaN()}},
		{ctx, "a", json.RawMessage("hunter2")}, {ctx, "a", json.Number("hunter2")}, {ctx, " a", map[string]any{"total": 1}},
		{ctx, "a\x00", map[string]any{"total": 1}}, {ctx, "\xff", map[string]any{"total": 1}},
		{ctx, "a", map[string]any{"total": 1, "customer": "Zoë"[:3]}}, {ended, "a", map[string]any{"total": 1}},
	} {
		tx := must(connection.Begin(ctx))
		must(tx.Exec(ctx, "INSERT INTO orders VALUES ('a')"))
		_, err := outbox.Append(one.ctx, tx, "shop.order.placed", one.id, 1, one.payload, countersign.Version(2))
		if err == nil || strings.Contains(err.Error(), "hunter2") {
			t.Error(one, err)
		}
		if err := tx.Commit(ctx); !errors.Is(err, pgx.ErrTxCommitRollback) {
			t.Error(one, err)
		}
		if orders, events := left(); orders != 0 || events != 0 {
			t.Error(one, orders, events)
		}
	}
}

func TestHidesNamesThatMayBeData(t *testing.T) {
	for _, name := range []string{"ada@example.org", "DE89370400440532013000", "a\nb", strings.Repeat("x", 65)} {
		undone(func(tx pgx.Tx) {
			payload := map[string]any{"total": 1, name: 1}
			_, err := outbox.Append(ctx, tx, "shop.order.placed", "a", 1, payload, countersign.Version(2))
			if err == nil || !strings.HasSuffix(err.Error(), "refused: payload/*: additionalProperties") {
				t.Error(err)
			}
		})
	}
}

func TestTheRefusalSaysContractPointerAndRule(t *testing.T) {
	undone(func(tx pgx.Tx) {
		payload := map[string]any{"total": "42.50", "c/o": 1}
		_, err := outbox.Append(ctx, tx, "shop.order.placed", "a", 1, payload, countersign.Version(2))
		var refused *countersign.Refused
		if !errors.As(err, &refused) {
			t.Fatal(err)
		}
		slices.Sort(refused.Findings)
		said := "shop.order.placed is refused: payload/c~1o: additionalProperties; payload/total: type number"
		if refused.Error() != said {
			t.Error(refused)
		}
	})
}

func TestAFreezeAndARepetitionAreToldApart(t *testing.T) {
	undone(func(tx pgx.Tx) {
		code := func(tx pgx.Tx, sequence int64) string {
			_, err := outbox.Append(ctx, tx, "shop.order.placed", "a", sequence, map[string]any{"total": 1}, countersign.Version(2))
			var answer *pgconn.PgError
			errors.As(err, &answer)
			if answer == nil {
				return fmt.Sprint(err)
			}
			return answer.Code
		}
		if said := code(tx, 1) + code(tx, countersign.Unsequenced); said != "<nil><nil>" {
			t.Error(said)
		}
		inner := must(tx.Begin(ctx))
		if said := code(inner, 1); said != "23505" {
			t.Error(said)
		}
		_ = inner.Rollback(ctx)
		must(tx.Exec(ctx, "UPDATE countersign.outbox_gate SET admission = 'FROZEN'"))
		if said := code(tx, 2); said != "CS002" {
			t.Error(said)
		}
	})
}

func TestALockTimeoutNamesItsCause(t *testing.T) {
	appendIn := func(tx pgx.Tx) (string, error) {
		return outbox.Append(ctx, tx, "shop.order.placed", "a", countersign.Unsequenced, map[string]any{"total": 1}, countersign.Version(2))
	}
	other := must(pgx.ConnectConfig(ctx, connection.Config()))
	defer other.Close(ctx)
	outer := must(other.Begin(ctx))
	defer outer.Rollback(ctx)
	must(appendIn(outer))

	undone(func(inner pgx.Tx) {
		must(inner.Exec(ctx, "SET LOCAL lock_timeout = '50ms'"))
		_, err := appendIn(inner)

		var answer *pgconn.PgError
		if !errors.As(err, &answer) || answer.Code != "55P03" || !strings.Contains(err.Error(), "for this aggregate") {
			t.Error(err)
		}
	})
}

func TestAURIIsWhatConsumersTakeForOne(t *testing.T) {
	schema := `{"properties":{"image":{"type":"string","format":"uri"}}}`
	outbox := must(countersign.Load(fstest.MapFS{"image.v1.schema.json": {Data: []byte(schema)}}))
	for image, finding := range map[string]string{
		"https://shop.example:8443/tea%20pot.png?size=2&x=[#top": "payload/image: format uri",
		"https://shop.example:8443/tea%20pot.png?size=2&x=1#top": "contract: not published in this database",
		"https://shop.example/tea pot.png":                       "payload/image: format uri",
		"https://shop.example/Kännchen.png":                      "payload/image: format uri",
		"/tea.png":                                               "payload/image: format uri",
	} {
		undone(func(tx pgx.Tx) {
			_, err := outbox.Append(ctx, tx, "image", "a", 1, map[string]any{"image": image})
			var refused *countersign.Refused
			if !errors.As(err, &refused) || !slices.Equal(refused.Findings, []string{finding}) {
				t.Error(image, err)
			}
		})
	}
}

func TestASchemaIsReadAsItWasPublishedOrRefusedAtTheStart(t *testing.T) {
	const name = "shop.order.placed.v2.schema.json"
	text := string(must(os.ReadFile("messaging/contracts/" + name)))
	windows := must(countersign.Load(fstest.MapFS{name: {Data: []byte(strings.ReplaceAll(text, "\n", "\r\n"))}}))
	undone(func(tx pgx.Tx) {
		payload := map[string]any{"total": 1}
		if _, err := windows.Append(ctx, tx, "shop.order.placed", "a", 1, payload, countersign.Version(2)); err != nil {
			t.Error(err)
		}
	})
	_, err := countersign.Load(fstest.MapFS{
		name:               {Data: []byte(`{"properties":{"a":{"type":"text"}}}`)},
		"b.v1.schema.json": {Data: []byte(`{"$ref":"https://example.org/a.json"}`)},
		"another.file.md":  {Data: []byte("no contract")},
	})
	if err == nil || !strings.Contains(err.Error(), name) || !strings.Contains(err.Error(), "b.v1") {
		t.Error(err)
	}
}
