package countersign_test

import (
	"encoding/json"
	"os"
	"reflect"
	"testing"

	"countersign"

	"github.com/jackc/pgx/v5"
)

func TestStoresTheGoldenTraceContext(t *testing.T) {
	type traceCase struct {
		Name   string
		Given  [2]string
		Stored []*string
	}
	var cases []traceCase
	if err := json.Unmarshal(must(os.ReadFile("golden/trace-context.json")), &cases); err != nil {
		t.Fatal(err)
	}
	parent := cases[0].Given[0]
	for _, one := range append(cases, traceCase{"invalid UTF-8", [2]string{parent, "a=\xff"}, []*string{&parent, nil}}) {
		undone(func(tx pgx.Tx) {
			payload := map[string]int{"total": 1}
			options := []countersign.Option{
				countersign.Version(2), countersign.Traceparent(one.Given[0]), countersign.Tracestate(one.Given[1]),
			}
			must(outbox.Append(ctx, tx, "shop.order.placed", "a", 1, payload, options...))
			must(outbox.AppendMany(ctx, tx, countersign.NewEvent("shop.order.placed", "a", 2, payload, options...)))
			rows := must(tx.Query(ctx, "SELECT ARRAY[traceparent, tracestate] FROM countersign.outbox_event"))
			stored := must(pgx.CollectRows(rows, pgx.RowTo[[]*string]))
			if !reflect.DeepEqual(stored, [][]*string{one.Stored, one.Stored}) {
				t.Errorf("%s: %s", one.Name, must(json.Marshal(stored)))
			}
		})
	}
}
