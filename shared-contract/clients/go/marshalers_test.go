package countersign

import (
	"context"
	"encoding/json"
	"encoding/json/jsontext"
	"fmt"
	"math/big"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/fstest"
	"time"
)

// Order's marshaler writes what encoding/json would.
type Order struct {
	ID string `json:"id"`
}

func (o *Order) MarshalJSON() ([]byte, error) { return json.Marshal(map[string]string{"id": o.ID}) }

type maskedCard struct{ Number string }

func (*maskedCard) MarshalJSON() ([]byte, error) { return []byte(`{"Number":"****"}`), nil }

type streamedCard struct{ Number string }

func (*streamedCard) MarshalJSONTo(encoder *jsontext.Encoder) error {
	return encoder.WriteToken(jsontext.String("****"))
}

type appendedCard struct{ Number string }

func (*appendedCard) AppendText(text []byte) ([]byte, error) { return append(text, "****"...), nil }

// textCard masks only in the marshaler that has precedence.
type textCard struct{ Number string }

func (c textCard) MarshalText() ([]byte, error) { return []byte(c.Number), nil }
func (*textCard) MarshalJSON() ([]byte, error)  { return []byte(`"****"`), nil }

type maskedEmail string

func (maskedEmail) MarshalText() ([]byte, error) { return []byte("****"), nil }

type maskedAccount int

func (*maskedAccount) MarshalText() ([]byte, error) { return []byte("****"), nil }

type currency string

func (c currency) MarshalText() ([]byte, error) { return []byte(c), nil }

// opaqueAmount has no exported fields, and only the newer marshalers.
type opaqueAmount struct{ cents int64 }

func (a opaqueAmount) MarshalJSONTo(encoder *jsontext.Encoder) error {
	return encoder.WriteToken(jsontext.Int(a.cents))
}

type opaqueCode struct{ code string }

func (c opaqueCode) AppendText(text []byte) ([]byte, error) { return append(text, c.code...), nil }

type paid struct {
	Order
	Cents int `json:"cents"`
}

// refund has a marshaler of its own.
type refund[Amount any] struct {
	Order
	Cents Amount
}

func (r *refund[Amount]) MarshalJSON() ([]byte, error) {
	return fmt.Appendf(nil, `{"id":%q,"refunded":%v}`, r.ID, r.Cents), nil
}

// appended returns the JSON that an append stores under a contract that accepts anything, or else its finding.
func appended(payload any) string {
	recording := must(LoadRecording(fstest.MapFS{"a.b.v1.schema.json": {Data: []byte("{}")}}))
	if _, err := recording.AppendSQL(context.Background(), nil, "a.b", "a", 1, payload); err != nil {
		return err.(*Refused).Findings[0]
	}
	return string(recording.Events()[0].Payload)
}

func TestKeepsTheFieldsBesideAnEmbeddedMarshaler(t *testing.T) {
	value := paid{Order{"o-1"}, 1990}
	for _, payload := range []any{
		value, struct{ Payment paid }{value}, [1]paid{value}, map[string]any{"payment": value}, struct{ paid }{value},
		struct {
			paid
			ID int `json:"id"`
		}{value, 7},
	} {
		if stored := appended(payload); stored != string(must(json.Marshal(payload))) || !strings.Contains(stored, `"cents":1990`) {
			t.Errorf("%T: got %s", payload, stored)
		}
	}
}

func TestRefusesToSkipAMaskingMarshaler(t *testing.T) {
	const number = "4111111111111111"
	type charged struct {
		maskedCard
		Cents int
	}
	type twoMarshalers struct {
		*maskedCard
		Order
	}
	type besidePaid struct {
		Payment paid
		Card    maskedCard
	}

	for finding, payload := range map[string]any{
		"payload/card: only a pointer to countersign.streamedCard":   map[string]any{"card": streamedCard{number}},
		"payload/card: only a pointer to countersign.appendedCard":   map[string]appendedCard{"card": {number}},
		"payload/card/0: only a pointer to countersign.textCard":     map[string][1]textCard{"card": {{number}}},
		"payload/Card: only a pointer to countersign.maskedCard":     besidePaid{Card: maskedCard{number}},
		"payload: countersign.charged embeds countersign.maskedCard": charged{maskedCard{number}, 1990},
		"payload: countersign.twoMarshalers embeds":                  &twoMarshalers{&maskedCard{number}, Order{}},
		"payload: the marshaler of countersign.maskedEmail":          map[maskedEmail]int{"ada@example.org": 1},
		"payload: the marshaler of countersign.maskedAccount":        map[maskedAccount]int{4111: 1},
	} {
		if stored := appended(payload); !strings.HasPrefix(stored, finding) || strings.Contains(stored, "4111") {
			t.Errorf("got %s, want %s", stored, finding)
		}
	}
}

func TestAcceptsCorrectProgramsWithMarshalers(t *testing.T) {
	card := maskedCard{"4111"}
	for index, test := range []struct {
		payload any
		want    string
	}{
		{card, `{"Number":"****"}`},
		{struct{ maskedCard }{card}, `{"Number":"****"}`},
		{struct {
			sync.Locker `json:"-"`
			maskedCard
			cache int
		}{maskedCard: card}, `{"Number":"****"}`},
		{struct{ Card streamedCard }{}, `{"Card":"****"}`},
		{map[string]any{"a": &streamedCard{}, "b": []appendedCard{{}}}, `{"a":"****","b":["****"]}`},
		{map[string]any{"amount": opaqueAmount{7}, "code": opaqueCode{"x"}}, `{"amount":7,"code":"x"}`},
		{map[string]Order{"order": {"o-1"}}, `{"order":{"id":"o-1"}}`},
		{refund[int]{Order{"o-1"}, 1990}, `{"id":"o-1","refunded":1990}`},
		{map[currency]*big.Int{"EUR": big.NewInt(7)}, `{"EUR":7}`},
		{map[netip.Addr]time.Duration{netip.IPv6Loopback(): 1}, `{"::1":1}`},
		{struct{ time.Time }{}, `"0001-01-01T00:00:00Z"`},
		{struct {
			*maskedCard
			Order
		}{nil, Order{"o-1"}}, `{"id":"o-1"}`},
	} {
		if stored := appended(test.payload); stored != test.want {
			t.Errorf("program %d: got %s, want %s", index, stored, test.want)
		}
	}
}
