package countersign

import (
	"maps"
	"net/url"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// schemaView is every subschema that can describe one place in a payload, including those of all alternatives.
type schemaView struct {
	document any
	nodes    []map[string]any
	// Whether a reference could not be followed, so that the nodes may be incomplete.
	isPartial bool
}

func newSchemaView(document any, nodes ...any) schemaView {
	view := schemaView{document: document}
	view.add(nodes...)
	return view
}

func (v *schemaView) add(nodes ...any) {
	for _, node := range nodes {
		object, isObject := node.(map[string]any)
		if !isObject || slices.ContainsFunc(v.nodes, func(known map[string]any) bool { return isSame(known, object) }) {
			continue
		}
		v.nodes = append(v.nodes, object)

		v.add(object["if"], object["then"], object["else"])
		for _, keyword := range []string{"allOf", "anyOf", "oneOf", "dependentSchemas"} {
			v.add(children(object[keyword])...)
		}

		if reference, ok := object["$ref"].(string); ok {
			target := resolve(v.document, reference)
			v.isPartial = v.isPartial || target == nil
			v.add(target)
		}

		// Inside a resource of its own, a reference is relative to that resource.
		v.isPartial = v.isPartial || object["$dynamicRef"] != nil || object["$id"] != nil && !isSame(v.document, object)
	}
}

// names returns the members that the schema lists, in order.
func (v schemaView) names() (names []string) {
	for _, node := range v.nodes {
		properties, _ := node["properties"].(map[string]any)
		names = slices.AppendSeq(names, maps.Keys(properties))
	}

	slices.Sort(names)
	return slices.Compact(names)
}

// lacks reports whether the schema lists its members, and describes none that matches the name.
func (v schemaView) lacks(name string, matches func(string) bool) bool {
	listed := v.names()
	if v.isPartial || len(listed) == 0 || slices.ContainsFunc(listed, matches) {
		return false
	}

	return !slices.ContainsFunc(v.nodes, func(node map[string]any) bool {
		patterns, _ := node["patternProperties"].(map[string]any)
		for pattern := range patterns {
			if isMatch, err := regexp.MatchString("(?i)"+pattern, name); isMatch || err != nil {
				return true
			}
		}

		isRequired := slices.ContainsFunc(children(node["required"]), func(required any) bool {
			text, _ := required.(string)
			return matches(text)
		})
		return isRequired || len(children(node["additionalProperties"]))+len(children(node["unevaluatedProperties"])) > 0
	})
}

// values returns the view of the members whose names match.
func (v schemaView) values(matches func(string) bool) schemaView {
	values := schemaView{document: v.document, isPartial: v.isPartial}
	for _, node := range v.nodes {
		properties, _ := node["properties"].(map[string]any)
		isListed := false
		for name, property := range properties {
			if matches(name) {
				isListed = true
				values.add(property)
			}
		}

		if !isListed {
			values.add(append(children(node["patternProperties"]), node["additionalProperties"], node["unevaluatedProperties"])...)
		}
	}
	return values
}

// items returns the view of an array's elements.
func (v schemaView) items() schemaView {
	items := schemaView{document: v.document, isPartial: v.isPartial}
	for _, node := range v.nodes {
		items.add(append(children(node["prefixItems"]), node["items"], node["unevaluatedItems"], node["contains"])...)
	}
	return items
}

// resolve returns the target of a JSON Pointer into the document, and nil for any other reference.
func resolve(document any, reference string) any {
	pointer, err := url.PathUnescape(reference)
	steps := strings.Split(pointer, "/")
	if err != nil || steps[0] != "#" {
		return nil
	}

	for _, step := range steps[1:] {
		object, _ := document.(map[string]any)
		array, _ := document.([]any)
		document = object[strings.NewReplacer("~1", "/", "~0", "~").Replace(step)]
		if index, err := strconv.Atoi(step); err == nil && index >= 0 && index < len(array) {
			document = array[index]
		}
	}
	return document
}

// children returns a copy of the values in a JSON array or object.
func children(node any) []any {
	array, _ := node.([]any)
	object, _ := node.(map[string]any)
	return slices.AppendSeq(slices.Clone(array), maps.Values(object))
}

func isSame(node any, object map[string]any) bool {
	return reflect.ValueOf(node).UnsafePointer() == reflect.ValueOf(object).UnsafePointer()
}
