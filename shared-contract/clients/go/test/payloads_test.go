package test

import (
	"encoding/json"
	"errors"
	"math/big"
	"strings"
	"sync"
	"testing"
	"time"

	"countersign"
)

type card struct{ Number string }

func (c *card) MarshalJSON() ([]byte, error) {
	return json.Marshal("****" + c.Number[len(c.Number)-4:])
}

type money struct{ cents int }

// emptyMessage has the fields of a generated Protobuf message.
type emptyMessage struct{ sizeCache int32 }

func (*emptyMessage) ProtoReflect() {}

type base struct{ ID int }

type node struct {
	*node
	Next *node
}

// storedPayload returns the JSON that an append stores under a contract that accepts any object, or else its error.
func storedPayload(t *testing.T) func(payload any) string {
	d := newDatabase(t, "destinations.shop.topic = 'shop'")
	d.write("contracts/a.b.v1.schema.json", "{}")
	must(d.Exec(`SELECT countersign.publish_destination('shop', 'shop', 1, 1000000),
		countersign.publish_contract('a.b', 1, 'shop', 'order', true, '7 days', 'internal', '{}')`))
	outbox := d.outbox()

	return func(payload any) (stored string) {
		tx := must(d.Begin())
		defer tx.Rollback()
		if _, err := outbox.AppendSQL(ctx, tx, "a.b", "a", 1, payload); err != nil {
			return err.(*countersign.Refused).Findings[0]
		}
		check(tx.QueryRow("SELECT convert_from(envelope_bytes, 'UTF8')::json ->> 'payload' FROM countersign.outbox_event").Scan(&stored))
		return stored
	}
}

func TestRejectsAValueThatWouldLoseItsDataOrItsMarshaler(t *testing.T) {
	stored := storedPayload(t)
	type line struct {
		Price *money `json:"unit_price,omitempty"`
	}
	for finding, payload := range map[string]any{
		"payload: test.money has no exported fields":                    money{1},
		"payload/lines/1/unit_price: test.money has no exported fields": map[string]any{"lines": []line{{}, {&money{1}}}},
		"payload/*: errors.errorString has no exported fields":          map[string]error{"ada@example.org": errors.New("hunter2")},
		"payload/card: only a pointer to test.card has its marshaler":   map[string]any{"card": card{"4111111111111111"}},
		"payload/total: only a pointer to big.Int has its marshaler":    map[string]big.Int{"total": *big.NewInt(1)},
	} {
		equal(t, strings.SplitN(stored(payload), ",", 2)[0], finding)
	}
}

func TestCallsThePointerMarshalerOfAPayloadThatIsPassedByValue(t *testing.T) {
	payment := struct {
		Card  card
		Total big.Int
	}{card{"4111111111111111"}, *big.NewInt(7)}

	equal(t, storedPayload(t)(payment), `{"Card":"****1111","Total":7}`)
}

func TestWritesOtherPayloadsAsEncodingJSONDoes(t *testing.T) {
	stored := storedPayload(t)
	cyclic := &node{}
	cyclic.node = cyclic
	type hidden struct {
		sync.Mutex
		base
		Skipped money `json:"-"`
		Zero    money `json:",omitzero"`
		cache   money
	}
	type ignored struct {
		cache int `json:"-"`
	}
	for _, payload := range []any{
		struct{}{}, &hidden{}, ignored{}, &emptyMessage{}, cyclic, struct{ base }{},
		map[string]any{"at": time.Now(), "raw": json.RawMessage("{}"), "set": map[int]struct{}{1: {}}, "nil": (*money)(nil), "bytes": []byte{1}},
		map[string]any{"card": &card{"1234"}, "cards": []card{{"1234"}}},
	} {
		equal(t, stored(payload), string(must(json.Marshal(payload))))
	}
}
