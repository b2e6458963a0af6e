package countersign

import (
	"encoding"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"math/big"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
)

// The most digits that a number's exponent may have for exact arithmetic, whose cost grows with the exponent.
const maxExponentDigits = 3

var (
	decodeOptions = jsonv2.JoinOptions(json.DefaultOptionsV1(), jsonv2.WithUnmarshalers(jsonv2.JoinUnmarshalers(
		jsonv2.UnmarshalFromFunc(decodeTime), jsonv2.UnmarshalFromFunc(decodeNumber))))

	unmarshalers = []reflect.Type{
		reflect.TypeFor[jsonv2.UnmarshalerFrom](), reflect.TypeFor[json.Unmarshaler](), reflect.TypeFor[encoding.TextUnmarshaler](),
	}
)

func decode[Payload any](event Event) (TypedEvent[Payload], error) {
	typed := TypedEvent[Payload]{Event: event}
	if len(event.Payload) == 0 || string(event.Payload) == "null" {
		return typed, nil
	}

	if err := jsonv2.Unmarshal(event.Payload, &typed.Payload, decodeOptions); err != nil {
		return typed, ownErrorf("%w: %v does not fit %v: %s; correct the type or the producer, and retry the event",
			ErrInvalidPayload, event, reflect.TypeFor[Payload](), decodingFinding(err))
	}
	return typed, nil
}

// decodingFinding leaves out the error's own text, which may quote the payload.
func decodingFinding(err error) string {
	mismatch, ok := errors.AsType[*json.UnmarshalTypeError](err)
	if !ok {
		return fmt.Sprintf("payload: cannot be unmarshaled (%T)", err)
	}

	path := strings.FieldsFunc(mismatch.Field, func(r rune) bool { return r == '.' })
	return fmt.Sprintf("payload%s: expected %v", new(schema).pointer(path), mismatch.Type)
}

func hasUnmarshaler(kind reflect.Type) bool {
	return slices.ContainsFunc(unmarshalers, reflect.PointerTo(kind).Implements)
}

// decodeTime also reads the lowercase "t" and "z" that RFC 3339 allows.
func decodeTime(decoder *jsontext.Decoder, target *time.Time) error {
	if decoder.PeekKind() != jsontext.KindString {
		return errors.ErrUnsupported
	}

	token, err := decoder.ReadToken()
	if err != nil {
		return err
	}
	return target.UnmarshalText([]byte(strings.ToUpper(token.String())))
}

// decodeNumber reads a number into an integer or an `any` without changing its value. It leaves other values and types
// to encoding/json.
func decodeNumber(decoder *jsontext.Decoder, pointer any) error {
	if decoder.PeekKind() != jsontext.KindNumber {
		return errors.ErrUnsupported
	}

	target := reflect.ValueOf(pointer).Elem()
	_, isBig := pointer.(*big.Int)
	isInteger := isBig || (target.CanInt() || target.CanUint()) && !hasUnmarshaler(target.Type())
	isAny := target.Kind() == reflect.Interface && target.NumMethod() == 0 && target.IsNil()
	if !isInteger && !isAny {
		return errors.ErrUnsupported
	}

	number, err := decoder.ReadValue()
	switch {
	case err != nil:
		return err
	case isAny:
		target.Set(reflect.ValueOf(floatIfExact(string(number))))
	case !setInteger(target, string(number)):
		return &json.UnmarshalTypeError{Type: target.Type(), Field: strings.Join(slices.Collect(decoder.StackPointer().Tokens()), ".")}
	}
	return nil
}

// setInteger returns false if the target cannot hold the number.
func setInteger(target reflect.Value, number string) bool {
	fraction := exactValue(number)
	if fraction == nil || !fraction.IsInt() {
		return false
	}

	switch integer := fraction.Num(); {
	case target.CanInt() && integer.IsInt64() && !target.OverflowInt(integer.Int64()):
		target.SetInt(integer.Int64())
	case target.CanUint() && integer.IsUint64() && !target.OverflowUint(integer.Uint64()):
		target.SetUint(integer.Uint64())
	case target.Kind() == reflect.Struct:
		target.Addr().Interface().(*big.Int).Set(integer)
	default:
		return false
	}
	return true
}

// floatIfExact returns a float64 that equals the number or, like 0.1, prints as it. Otherwise it returns a json.Number.
func floatIfExact(number string) any {
	float, err := strconv.ParseFloat(number, 64)
	fraction := exactValue(number)
	if err != nil || fraction == nil {
		return json.Number(number)
	}

	// An id that only prints alike would still change in a conversion to int64.
	printsAlike := strings.ContainsAny(number, ".eE") && fraction.Cmp(exactValue(strconv.FormatFloat(float, 'e', -1, 64))) == 0
	if _, isEqual := fraction.Float64(); isEqual || printsAlike {
		return float
	}
	return json.Number(number)
}

// exactValue returns nil for a number whose exponent is too large.
func exactValue(number string) *big.Rat {
	mantissa, exponent, _ := strings.Cut(strings.ToLower(number), "e")
	if strings.Trim(mantissa, "-0.") == "" {
		return new(big.Rat)
	}
	if len(strings.TrimLeft(exponent, "+-0")) > maxExponentDigits {
		return nil
	}

	fraction, _ := new(big.Rat).SetString(number)
	return fraction
}
