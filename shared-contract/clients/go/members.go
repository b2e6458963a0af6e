package countersign

import (
	"cmp"
	"reflect"
	"slices"
	"strings"
)

// member is a struct field that encoding/json reads and writes. Its Index is the path from the outermost struct.
type member struct {
	reflect.StructField
	name    string
	options []string
	isNamed bool
}

// newMember parses a field's tag. It returns false for a field that encoding/json ignores.
func newMember(field reflect.StructField) (member, bool) {
	tag := field.Tag.Get("json")
	name, options, _ := strings.Cut(tag, ",")
	isVisible := field.IsExported() || field.Anonymous && indirect(field.Type).Kind() == reflect.Struct
	return member{field, cmp.Or(name, field.Name), strings.Split(options, ","), name != ""}, isVisible && tag != "-"
}

func (m member) has(option string) bool { return slices.Contains(m.options, option) }

// isInlined reports whether the field is a struct whose members belong to the enclosing object.
func (m member) isInlined() bool {
	return !m.isNamed && (m.Anonymous || m.has("embed")) && indirect(m.Type).Kind() == reflect.Struct
}

// members returns the members of a struct's JSON object. Of several with one name, it has the one that encoding/json
// uses, if there is one.
func members(kind reflect.Type) (used []member) {
	all := inlinedMembers(kind, nil, nil)
	for index, candidate := range all {
		hides := func(other member) bool {
			depth := len(other.Index) - len(candidate.Index)
			return other.name == candidate.name && (depth < 0 || depth == 0 && (other.isNamed || !candidate.isNamed))
		}
		if !slices.ContainsFunc(all[:index], hides) && !slices.ContainsFunc(all[index+1:], hides) {
			used = append(used, candidate)
		}
	}
	return used
}

func inlinedMembers(kind reflect.Type, path []int, enclosing []reflect.Type) (all []member) {
	if slices.Contains(enclosing, kind) {
		return nil
	}

	for field := range kind.Fields() {
		field.Index = slices.Concat(path, field.Index)
		switch found, ok := newMember(field); {
		case ok && found.isInlined():
			all = append(all, inlinedMembers(indirect(field.Type), field.Index, append(enclosing, kind))...)
		case ok && (found.isNamed || !found.has("embed")): // An embedded map has no name.
			all = append(all, found)
		}
	}
	return all
}

func indirect(kind reflect.Type) reflect.Type {
	if kind.Kind() == reflect.Pointer {
		return kind.Elem()
	}
	return kind
}

// hidesAllData reports whether a struct has data, and all of it is unexported without the tag `json:"-"`.
func hidesAllData(kind reflect.Type) bool {
	hasData := false
	for field := range kind.Fields() {
		if field.IsExported() || field.Anonymous {
			return false
		}
		hasData = hasData || field.Type.Size() > 0 && field.Tag.Get("json") != "-"
	}

	// An empty Protobuf message has only its runtime's fields.
	_, isMessage := reflect.PointerTo(kind).MethodByName("ProtoReflect")
	return hasData && !isMessage
}
