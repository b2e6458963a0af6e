package countersign

import (
	"context"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"math/big"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"
)

// handled returns the member `value` of a payload as a typed handler gets it.
func handled[Value any](payload string) (value Value, err error) {
	type model struct {
		Value Value `json:"value"`
	}
	handlers := Handlers[any]{On(EventType[model]{Contract: "a.b"}, func(_ context.Context, _ any, event TypedEvent[model]) error {
		value = event.Payload.Value
		return nil
	})}

	err = handlers.apply(context.Background(), nil, Event{Contract: "a.b", Version: 1, Payload: json.RawMessage(payload)})
	return value, err
}

func readAs[Value any](text func(Value) string) func(payload string) (string, error) {
	return func(payload string) (string, error) {
		value, err := handled[Value](payload)
		if err != nil {
			return "", err
		}
		return text(value), nil
	}
}

// transfer is a union, which Go reads only with an unmarshaler.
type transfer struct {
	Kind  string
	Cents int
}

func (t *transfer) UnmarshalJSONFrom(decoder *jsontext.Decoder) error {
	type plain transfer
	if err := jsonv2.UnmarshalDecode(decoder, (*plain)(t)); err != nil {
		return err
	}
	if t.Kind != "charge" && t.Kind != "refund" {
		return errors.New("unknown kind")
	}
	return nil
}

func TestReadsTheSharedPayloads(t *testing.T) {
	double := func(value float64) string { return strconv.FormatFloat(value, 'g', -1, 64) }
	models := map[string]func(string) (string, error){
		"integer": readAs(func(value int64) string { return fmt.Sprint(value) }),
		"double":  readAs(double),
		"decimal": readAs(json.Number.String),
		"any":     readAs(func(value any) string { return string(must(json.Marshal(value))) }),
		"union":   readAs(func(value transfer) string { return fmt.Sprint(value.Kind, " ", value.Cents) }),
		"time": readAs(func(value time.Time) string {
			_, offset := value.Zone()
			return fmt.Sprint(value.UnixMilli(), offset/60)
		}),
		"optional": readAs(func(value *string) string {
			if value == nil {
				return "none"
			}
			return *value
		}),
	}

	var cases []struct{ Model, Name, Payload, Reads string }
	if err := json.Unmarshal(must(os.ReadFile("golden/typed-payloads.json")), &cases); err != nil || len(cases) == 0 {
		t.Fatal(err)
	}
	for _, test := range cases {
		if test.Model == "double" && test.Reads != "" {
			test.Reads = double(must(strconv.ParseFloat(test.Reads, 64)))
		}

		read, err := models[test.Model](test.Payload)
		if read != test.Reads || errors.Is(err, ErrInvalidPayload) != (test.Reads == "") {
			t.Errorf("%s, %s: got %q and %v, want %q", test.Model, test.Name, read, err, test.Reads)
		}
	}
}

func TestAnyKeepsANumberThatAFloatWouldRound(t *testing.T) {
	for number, want := range map[string]string{
		"7": "float64", "0.1": "float64", "19.90": "float64", "-0": "float64", "1e23": "float64", "0.30000000000000004": "float64",
		"9007199254740992": "float64", "1152921504606846976": "float64", "0e999999999": "float64", "5e-324": "float64",
		"9007199254740993": "json.Number", "1152921504606847000": "json.Number", "1.123456789012345678": "json.Number",
		"1e999": "json.Number", "1e-999999999": "json.Number",
	} {
		nested, err := handled[map[string]any](`{"value": {"list": [` + number + `]}}`)
		if err != nil {
			t.Errorf("%s: %v", number, err)
			continue
		}

		value := nested["list"].([]any)[0]
		if fmt.Sprintf("%T", value) != want || want == "json.Number" && value != json.Number(number) {
			t.Errorf("%s: got %T %[2]v, want a %s", number, value, want)
		}
	}
}

func TestReadsEverySpellingOfAValueThatTheModelCanHold(t *testing.T) {
	type quantity uint8
	type model struct {
		Quantities []quantity
		Counts     map[int]*int64
		Large      *big.Int
		Transfer   transfer
		At         time.Time
		Exact      json.Number
		Raw        json.RawMessage
		Quoted     int `json:",string"`
	}

	value, err := handled[model](`{"value": {"quantities": [2.0, 25.5e1, -0.0], "counts": {"1": 1152921504606846977.0}, "large": 1e20,
		"transfer": {"kind": "refund", "cents": 3.0}, "at": "2026-07-28t05:10:30z", "exact": 3.0, "raw": 1e3, "quoted": "4"}}`)
	want := `{"Quantities":"Av8A","Counts":{"1":1152921504606846977},"Large":100000000000000000000,` +
		`"Transfer":{"Kind":"refund","Cents":3},"At":"2026-07-28T05:10:30Z","Exact":3.0,"Raw":1e3,"Quoted":"4"}`
	if got := string(must(json.Marshal(value))); err != nil || got != want {
		t.Errorf("got %s and %v", got, err)
	}

	for _, number := range []string{"256.0", "-1.0", "1.5", "1e-1", "1e999999999", "1e-999999999"} {
		_, err := handled[model](`{"value": {"quantities": [` + number + `]}}`)
		if !errors.Is(err, ErrInvalidPayload) || !strings.Contains(err.Error(), "payload/value/quantities/0: expected countersign.quantity") {
			t.Errorf("%s: got %v", number, err)
		}
	}
}
