package countersign

import (
	"cmp"
	"encoding"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
)

var (
	jsonMarshaler = reflect.TypeFor[json.Marshaler]()
	textMarshaler = reflect.TypeFor[encoding.TextMarshaler]()
)

// addressable returns a pointer to a copy of the payload, because encoding/json skips a marshaler with a pointer
// receiver unless it can take the value's address.
func addressable(payload any) any {
	value := reflect.ValueOf(payload)
	if !value.IsValid() || value.Kind() == reflect.Pointer {
		return payload
	}
	pointer := reflect.New(value.Type())
	pointer.Elem().Set(value)
	return pointer.Interface()
}

// marshal is json.Marshal, and also reports whether the payload has invalid UTF-8, which json.Marshal silently replaces.
func marshal(payload any) (text []byte, hasInvalidUTF8 bool, err error) {
	if text, err = jsonv2.Marshal(payload, json.DefaultOptionsV1(), jsontext.AllowInvalidUTF8(false)); err == nil {
		return text, false, nil
	}

	// The error for invalid UTF-8 is not exported, but it is the only one that json.Marshal does not return too.
	text, err = json.Marshal(payload)
	return text, err == nil, err
}

// loss is a value that encoding/json writes without its data or without its marshaler.
type loss struct {
	path    []string
	problem string
}

// under returns the loss as the value's parent sees it. It accepts nil.
func (l *loss) under(name string) *loss {
	if l != nil {
		l.path = slices.Insert(l.path, 0, name)
	}
	return l
}

// lossSearch holds the pointers that it has followed, because a field that encoding/json skips may close a cycle.
type lossSearch map[reflect.Value]bool

// findLoss returns a loss in a payload that encoding/json has written, or nil.
func findLoss(payload any) *loss {
	return lossSearch{}.in(reflect.ValueOf(payload))
}

func (seen lossSearch) in(value reflect.Value) *loss {
	if !value.IsValid() || marshals(value.Type()) {
		return nil
	}
	if marshals(reflect.PointerTo(value.Type())) {
		if value.CanAddr() {
			return nil
		}
		return &loss{problem: fmt.Sprintf("only a pointer to %s has its marshaler, which would be skipped; pass a pointer", value.Type())}
	}

	switch value.Kind() {
	case reflect.Interface:
		return seen.in(value.Elem())
	case reflect.Pointer:
		return seen.in(seen.follow(value))
	case reflect.Slice, reflect.Array:
		if value.Type().Elem().Kind() == reflect.Uint8 {
			return nil
		}
		for index := range value.Len() {
			if found := seen.in(value.Index(index)); found != nil {
				return found.under(strconv.Itoa(index))
			}
		}
	case reflect.Map:
		for entries := value.MapRange(); entries.Next(); {
			if found := seen.in(entries.Value()); found != nil {
				return found.under(fmt.Sprint(entries.Key()))
			}
		}
	case reflect.Struct:
		if hidesAllData(value.Type()) {
			return &loss{problem: fmt.Sprintf(
				"%s has no exported fields, and would be written as {}; export them, add a MarshalJSON method, or convert the value", value.Type())}
		}
		return seen.inFields(value)
	}
	return nil
}

// follow returns the pointer's target, or the zero Value if it is nil or was followed before.
func (seen lossSearch) follow(pointer reflect.Value) reflect.Value {
	target := pointer.Elem()
	if seen[target] {
		return reflect.Value{}
	}
	seen[target] = true
	return target
}

func (seen lossSearch) inFields(value reflect.Value) *loss {
	for index := range value.NumField() {
		field, member := value.Type().Field(index), value.Field(index)
		tag := field.Tag.Get("json")
		name, options, _ := strings.Cut(tag, ",")

		var found *loss
		switch {
		case tag == "-" || strings.Contains(options, "omitzero") && member.IsZero():
		case field.Anonymous && name == "" && reflect.Indirect(member).Kind() == reflect.Struct:
			if member.Kind() == reflect.Pointer {
				member = seen.follow(member)
			}
			if member.IsValid() {
				found = seen.inFields(member)
			}
		case field.IsExported():
			found = seen.in(member).under(cmp.Or(name, field.Name))
		}
		if found != nil {
			return found
		}
	}
	return nil
}

func marshals(kind reflect.Type) bool {
	return kind.Implements(jsonMarshaler) || kind.Implements(textMarshaler)
}

// hidesAllData reports whether a struct has data, and all of it is unexported without the tag `json:"-"`.
func hidesAllData(kind reflect.Type) bool {
	hasData := false
	for field := range kind.Fields() {
		field := field
		if field.IsExported() || field.Anonymous {
			return false
		}
		hasData = hasData || field.Type.Size() > 0 && field.Tag.Get("json") != "-"
	}

	// An empty Protobuf message has only its runtime's fields.
	_, isMessage := reflect.PointerTo(kind).MethodByName("ProtoReflect")
	return hasData && !isMessage
}
