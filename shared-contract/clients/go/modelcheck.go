package countersign

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// modelCheck finds the parts of a handler's model that no payload of its contract would fill.
type modelCheck struct {
	// The contract's schema, or nil if it is unknown.
	document any
	findings []string
	// The types between the model and the current part, which end the walk through a recursive model.
	enclosing []reflect.Type
}

func checkModel(model reflect.Type, document any) []string {
	check := modelCheck{document: document}
	check.part(model, newSchemaView(document, document), "payload")
	return check.findings
}

func (c *modelCheck) report(place, format string, arguments ...any) {
	c.findings = append(c.findings, place+": "+fmt.Sprintf(format, arguments...))
}

func (c *modelCheck) part(kind reflect.Type, view schemaView, place string) {
	if hasUnmarshaler(kind) || slices.Contains(c.enclosing, kind) {
		return
	}
	c.enclosing = append(c.enclosing, kind)
	defer func() { c.enclosing = c.enclosing[:len(c.enclosing)-1] }()

	switch kind.Kind() {
	case reflect.Pointer:
		c.part(kind.Elem(), view, place)
	case reflect.Slice, reflect.Array:
		c.part(kind.Elem(), view.items(), place+"/*")
	case reflect.Map:
		c.part(kind.Elem(), view.values(func(string) bool { return true }), place+"/*")
	case reflect.Struct:
		c.fields(kind, view, place)
	case reflect.Interface, reflect.Chan, reflect.Func, reflect.Complex64, reflect.Complex128:
		if kind.Kind() != reflect.Interface || kind.NumMethod() > 0 {
			c.report(place, "encoding/json cannot read a %v; use a concrete type, or one with an UnmarshalJSON method", kind)
		}
	}
}

func (c *modelCheck) fields(kind reflect.Type, view schemaView, place string) {
	if hidesAllData(kind) {
		c.report(place, "%v has no exported fields, so it would stay empty; export them", kind)
		return
	}

	for field := range kind.Fields() {
		if tag := field.Tag.Get("json"); tag != "" && tag != "-" && !field.IsExported() && !field.Anonymous {
			c.report(place, "the field %s of %v is not exported, so it would stay zero; export it", field.Name, kind)
		}
	}

	for _, field := range members(kind) {
		matches := func(name string) bool {
			return name == field.name || !field.has("case:strict") && strings.EqualFold(name, field.name)
		}
		if view.lacks(field.name, matches) {
			c.report(place+"/"+field.name, "the schema has no such member, so the field %s of %v would stay zero;"+
				" tag it with one of %s, or with `json:\"-\"`", field.Name, kind, strings.Join(view.names(), ", "))
		} else {
			c.part(field.Type, view.values(matches), place+"/"+field.name)
		}
	}
}
