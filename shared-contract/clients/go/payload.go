package countersign

import (
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"fmt"
	"reflect"
	"slices"
	"strconv"
)

// addressable returns a pointer to a copy of the payload, because encoding/json skips a marshaler with a pointer
// receiver unless it can take the value's address. It returns the payload itself if a pointer would lose fields.
func addressable(payload any) any {
	value := reflect.ValueOf(payload)
	if !value.IsValid() || value.Kind() == reflect.Pointer || addressDropsFields(value.Type()) {
		return payload
	}
	return pointerTo(value).Interface()
}

// addressDropsFields applies pointerDropsFields to a type and to the parts that get an address with it.
func addressDropsFields(kind reflect.Type) bool {
	switch {
	case marshalerOf(kind) != nil:
		return pointerDropsFields(kind)
	case kind.Kind() == reflect.Array:
		return addressDropsFields(kind.Elem())
	case kind.Kind() == reflect.Struct:
		for field := range kind.Fields() {
			if _, isWritten := newMember(field); isWritten && addressDropsFields(field.Type) {
				return true
			}
		}
	}
	return false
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
	if !value.IsValid() {
		return nil
	}

	kind := value.Type()
	switch marshaler := marshalerOf(kind); {
	case marshaler == nil:
	case value.CanAddr() || kind.Implements(marshaler):
		return nil
	case pointerDropsFields(kind): // inFields checks the embedded marshaler.
	case reflect.DeepEqual(written(value), written(pointerTo(value))):
		return nil
	default:
		return &loss{problem: fmt.Sprintf("only a pointer to %s has its marshaler, which would be skipped; make this value a pointer", kind)}
	}

	switch value.Kind() {
	case reflect.Interface:
		return seen.in(value.Elem())
	case reflect.Pointer:
		return seen.in(seen.follow(value))
	case reflect.Slice, reflect.Array:
		if kind.Elem() == reflect.TypeFor[byte]() {
			return nil
		}
		for index := range value.Len() {
			if found := seen.in(value.Index(index)); found != nil {
				return found.under(strconv.Itoa(index))
			}
		}
	case reflect.Map:
		return seen.inEntries(value)
	case reflect.Struct:
		if hidesAllData(kind) {
			return &loss{problem: fmt.Sprintf(
				"%s has no exported fields, and would be written as {}; export them, add a MarshalJSON method, or convert the value", kind)}
		}
		return seen.inFields(value, value, nil)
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

func (seen lossSearch) inEntries(value reflect.Value) *loss {
	keyType := value.Type().Key()
	hasMarshaler := marshalerOf(keyType) != nil
	for key, entry := range value.Seq2() {
		if hasMarshaler && altersKey(key) {
			return &loss{problem: fmt.Sprintf("the marshaler of %s would be skipped for a map's keys; convert them to strings", keyType)}
		}
		if found := seen.in(entry); found != nil {
			return found.under(fmt.Sprint(key))
		}
	}
	return nil
}

// inFields searches a struct that is outer itself, or is inlined in it at a path.
func (seen lossSearch) inFields(outer, value reflect.Value, path []int) *loss {
	for field, content := range value.Fields() {
		var found *loss
		switch member, isWritten := newMember(field); {
		case !isWritten || member.has("omitzero") && content.IsZero():
		case member.isInlined():
			found = seen.inInlined(outer, embedded(value, field), slices.Concat(path, field.Index))
		case field.IsExported():
			found = seen.in(content).under(member.name)
		}
		if found != nil {
			return found
		}
	}
	return nil
}

func (seen lossSearch) inInlined(outer, value reflect.Value, path []int) *loss {
	if value.Kind() == reflect.Pointer {
		value = seen.follow(value)
	}
	if !value.IsValid() {
		return nil
	}

	marshaler := marshalerOf(value.Type())
	if marshaler != nil && !isPromoted(value.Type(), marshaler) && altersMembers(outer, value, path) {
		return &loss{problem: fmt.Sprintf("%s embeds %s, whose marshaler would be skipped; make that a named field, or give %[1]s"+
			" a MarshalJSON method of its own", outer.Type(), value.Type())}
	}
	return seen.inFields(outer, value, path)
}

// embedded returns a struct's field without the restrictions that reflection puts on an unexported one.
func embedded(value reflect.Value, field reflect.StructField) reflect.Value {
	content := pointerTo(pointerTo(value).Elem().FieldByIndex(field.Index)).Elem()
	if value.CanAddr() {
		return content
	}
	return reflect.ValueOf(content.Interface())
}
