package test

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"countersign"

	"github.com/twmb/franz-go/pkg/kgo"
	"go.opentelemetry.io/otel/propagation"
)

// stored appends one event by itself and one in a batch, and returns the distinct values of a SQL expression on them.
func (d database) stored(
	ctx context.Context, outbox *countersign.Outbox, expression string, options ...countersign.Option,
) string {
	tx := must(d.Begin())
	defer tx.Rollback()
	must(outbox.AppendSQL(ctx, tx, "shop.order.placed", "a", countersign.Unsequenced, Placed{1}, options...))
	must(outbox.AppendManySQL(ctx, tx, placed("a", 1, options...)))
	var values string
	check(tx.QueryRow("SELECT string_agg(DISTINCT " + expression + ", '|') FROM countersign.outbox_event").Scan(&values))
	return values
}

func TestTraceContextDefaultsToTheActiveSpan(t *testing.T) {
	const (
		active   = "00-11111111111111111111111111111111-2222222222222222-01"
		explicit = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
		trace    = "concat(traceparent, ' ', tracestate)"
	)
	d, outbox := withContract(t)
	request := propagation.TraceContext{}.Extract(ctx, propagation.MapCarrier{"traceparent": active, "tracestate": "a=1"})
	equal(t, d.stored(request, outbox, trace), " ")

	outbox = outbox.WithTraceContext(func(ctx context.Context, headers map[string]string) {
		propagation.TraceContext{}.Inject(ctx, propagation.MapCarrier(headers))
	})
	equal(t, d.stored(request, outbox, trace), active+" a=1")
	equal(t, d.stored(request, outbox, trace, countersign.Tracestate("c=3")), active+" c=3")
	equal(t, d.stored(request, outbox, trace, countersign.Traceparent(explicit)), explicit+" ")
	equal(t, d.stored(request, outbox, trace, countersign.Traceparent("")), " ")
	equal(t, d.stored(request, outbox, trace, countersign.Traceparent("\x00")), " ")
	equal(t, d.stored(ctx, outbox, trace), " ")

	causedBy := func(traceparent string) countersign.Option {
		return countersign.CausedBy(countersign.Event{ID: "e", Traceparent: traceparent, Tracestate: "e=5"})
	}
	equal(t, d.stored(ctx, d.outbox(), trace, causedBy(explicit)), explicit+" e=5")
	equal(t, d.stored(request, outbox, trace, causedBy(explicit)), explicit+" e=5")
	equal(t, d.stored(request, outbox, trace, causedBy(strings.ReplaceAll(active, "2", "3"))), active+" a=1")
	equal(t, d.stored(request, outbox, trace, causedBy("")), active+" a=1")
	equal(t, d.stored(request, outbox, trace, countersign.Traceparent(explicit), causedBy(active)), explicit+" ")
}

func TestReadsAKafkaRecordsTraceContext(t *testing.T) {
	for value, pairs := range map[string][]string{
		`{}`: {"id", "e", "traceparent", "parent", "tracestate", "a=1"},
		`[]`: {"ce_id", "e", "ce_traceparent", "parent", "ce_tracestate", "a=1"},
		`{"id":"e","traceparent":"parent","tracestate":"a=1"}`: {"content-type", "application/cloudevents+json"},
	} {
		var headers []kgo.RecordHeader
		for pair := range slices.Chunk(pairs, 2) {
			headers = append(headers, kgo.RecordHeader{Key: pair[0], Value: []byte(pair[1])})
		}
		event := must(countersign.EventFromKafka([]byte(value), headers, time.Time{}))
		equal(t, []any{event.Traceparent, event.Tracestate, event.Attempt}, "[parent a=1 0]")
	}
}

func TestRequestIDsAreNormalized(t *testing.T) {
	const ids = `(SELECT concat(e::json ->> 'correlationId', ' ', e::json ->> 'causationId')
		FROM convert_from(envelope_bytes, 'UTF8') e)`
	var cases []struct{ Given, Stored string }
	check(json.Unmarshal(must(os.ReadFile("../../../golden/request-ids.json")), &cases))
	d := newDatabase(t, "destinations.shop.topic = 'shop'")
	d.write("contracts/shop.order.placed.v1.toml", "aggregate = 'order'\ndestination = 'shop'")
	d.write("contracts/shop.order.placed.v1.schema.json", schema)
	contracts, tx := os.DirFS(filepath.Join(d.directory, "contracts")), must(d.Begin())
	check(countersign.PrepareTestDatabaseSQL(ctx, tx, contracts))
	check(tx.Commit())

	outbox, recording := d.outbox(), must(countersign.LoadRecording(contracts))
	for _, one := range cases {
		// An HTTP header can have invalid UTF-8, which is treated like NUL.
		options := []countersign.Option{
			countersign.CorrelationID(one.Given), countersign.CausationID(strings.ReplaceAll(one.Given, "\x00", "\xff")),
		}
		equal(t, d.stored(ctx, outbox, ids, options...), one.Stored+" "+one.Stored)
		must(recording.AppendMany(ctx, nil, placed("a", 1, options...)))
	}
}
