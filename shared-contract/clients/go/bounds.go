package countersign

// References let a small schema apply itself to a small payload an exponential number of times. This file caches
// their results, limits the remaining work, and limits the errors that are kept.

import (
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"

	"github.com/santhosh-tekuri/jsonschema/v6"
	"github.com/santhosh-tekuri/jsonschema/v6/kind"
)

const (
	maxFindings   = 20
	baseSteps     = 1_000_000
	stepsPerValue = 1_000
	bytesPerValue = 16
	// Every error has its own copy of its location, so memory grows with the square of the depth.
	maxDepth = 500
	// A result that took fewer references is cheaper to compute again than to keep.
	minCachedReferences = 8
)

// validator is a compiled schema with the state of one validation.
type validator struct {
	compiled *jsonschema.Schema

	payload                  any
	steps, limit, references int
	results                  map[resultKey]result
}

type resultKey struct {
	target *jsonschema.Schema
	value  any
}

type result struct {
	location []string
	err      *jsonschema.ValidationError
}

// limitExceeded abandons a validation. It is a panic's value, because the library cannot be cancelled.
type limitExceeded struct {
	location []string
	limit    string
}

// extension is a function that runs as one more keyword of a subschema.
type extension func(*jsonschema.ValidatorContext, any)

func (e extension) Validate(ctx *jsonschema.ValidatorContext, value any) { e(ctx, value) }

// bounded replaces the references and `items` of a compiled schema with bounded equivalents.
func bounded(compiled *jsonschema.Schema, document any) *validator {
	v := &validator{compiled: compiled}
	all := reachable([]*jsonschema.Schema{compiled}, func(s *jsonschema.Schema) []*jsonschema.Schema {
		return append(appliedInPlace(s), appliedBelow(s)...)
	})

	var unevaluated []*jsonschema.Schema
	var hasReference, hasDynamicReference bool
	hasSeveralResources := hasNestedID(document, true)
	for s := range all {
		hasReference = hasReference || s.Ref != nil || s.DynamicRef != nil || s.RecursiveRef != nil
		hasDynamicReference = hasDynamicReference || s.DynamicRef != nil || s.RecursiveRef != nil
		// A reference may also lead to a meta-schema.
		hasSeveralResources = hasSeveralResources || (s != compiled && s.ID != "")
		if s.UnevaluatedProperties != nil || s.UnevaluatedItems != nil {
			unevaluated = append(unevaluated, s)
		}
	}

	// A cached success does not say which properties and items it evaluated.
	needsAnnotations := reachable(unevaluated, appliedInPlace)

	// With several resources, the target of a dynamic reference depends on the path to it.
	isStatic := !hasDynamicReference || !hasSeveralResources
	for s := range all {
		if hasReference {
			s.Extensions = append(s.Extensions, extension(v.count))
		}
		if s.Items2020 != nil {
			s.Extensions, s.Items2020 = append(s.Extensions, items(s.Items2020, len(s.PrefixItems))), nil
		}

		if s.Ref != nil && s.DraftVersion >= 2019 {
			s.Extensions, s.Ref = append(s.Extensions, v.reference(s.Ref, isStatic, needsAnnotations[s])), nil
		}
		if s.DynamicRef != nil && isStatic {
			s.Extensions, s.DynamicRef = append(s.Extensions, v.reference(s.DynamicRef.Ref, true, needsAnnotations[s])), nil
		}
	}
	return v
}

// validate returns the payload's violations, or the limit that it exceeds.
func (v *validator) validate(payload any) (violations []*jsonschema.ValidationError, exceeded *limitExceeded) {
	*v = validator{compiled: v.compiled, payload: payload, limit: baseSteps}
	defer func() {
		*v = validator{compiled: v.compiled}
		if cause := recover(); cause != nil {
			if exceeded, _ = cause.(*limitExceeded); exceeded == nil {
				panic(cause)
			}
		}
	}()

	if invalid, ok := errors.AsType[*jsonschema.ValidationError](v.compiled.Validate(payload)); ok {
		return deepest(invalid), nil
	}
	return nil, nil
}

// count charges for one subschema that is applied to one value.
func (v *validator) count(ctx *jsonschema.ValidatorContext, value any) {
	v.steps++
	switch value := value.(type) {
	case map[string]any:
		v.steps += len(value)
	case []any:
		v.steps += len(value)
	case string:
		v.steps += len(value) / bytesPerValue
	}

	// Few payloads get this far, so the others are never measured.
	if v.steps > v.limit && v.limit == baseSteps {
		v.limit += stepsPerValue * size(v.payload)
	}

	location := ctx.ValueLocation()
	if v.steps > v.limit {
		panic(&limitExceeded{slices.Clone(location), fmt.Sprint(v.limit, " steps")})
	}
	if len(location) > maxDepth {
		panic(&limitExceeded{slices.Clone(location[:1]), fmt.Sprint(maxDepth, " levels")})
	}
}

// reference applies target as `$ref` does, but reuses an earlier result for the same value.
func (v *validator) reference(target *jsonschema.Schema, isStatic, needsAnnotations bool) extension {
	return func(ctx *jsonschema.ValidatorContext, value any) {
		v.references++
		if len(v.results) > 0 {
			known, isKnown := v.results[resultKey{target, identity(value)}]
			if isKnown && slices.Equal(known.location, ctx.ValueLocation()) {
				if known.err == nil && !needsAnnotations {
					return
				}
				if known.err != nil && (known.err.ErrorKind != nil || !describesErrors(ctx)) {
					ctx.AddErr(known.err)
					return
				}
			}
		}

		before := v.references
		err, ok := errors.AsType[*jsonschema.ValidationError](ctx.Validate(target, value, nil))
		if ok {
			if err.ErrorKind == nil {
				err = &jsonschema.ValidationError{}
			} else if len(err.Causes) > 0 {
				err = &jsonschema.ValidationError{ErrorKind: &kind.Group{}, Causes: deepest(err)}
			}
			ctx.AddErr(err)
		}

		if isStatic && v.references-before >= minCachedReferences {
			if v.results == nil {
				v.results = map[resultKey]result{}
			}
			v.results[resultKey{target, identity(value)}] = result{slices.Clone(ctx.ValueLocation()), err}
		}
	}
}

// items applies a schema as `items` does, but stops when the array has enough errors.
func items(item *jsonschema.Schema, prefix int) extension {
	return func(ctx *jsonschema.ValidatorContext, value any) {
		array, _ := value.([]any)
		for index, failed := prefix, 0; index < len(array) && failed < maxFindings; index++ {
			if err := ctx.Validate(item, array[index], []string{strconv.Itoa(index)}); err != nil {
				ctx.AddErr(err)
				failed++
			}
		}
	}
}

// describesErrors is false under `not` and `if`, where the library's errors are empty.
func describesErrors(ctx *jsonschema.ValidatorContext) bool {
	err, ok := errors.AsType[*jsonschema.ValidationError](ctx.Validate(&jsonschema.Schema{Bool: new(false)}, nil, nil))
	return ok && err.ErrorKind != nil
}

// deepest returns the errors without causes. Of too many it keeps the deepest, which in a recursive union are the cause.
func deepest(err *jsonschema.ValidationError) (leaves []*jsonschema.ValidationError) {
	seen := map[*jsonschema.ValidationError]bool{}
	var visit func(*jsonschema.ValidationError)
	visit = func(err *jsonschema.ValidationError) {
		if len(err.Causes) == 0 && !seen[err] {
			seen[err], leaves = true, append(leaves, err)
		}
		for _, cause := range err.Causes {
			visit(cause)
		}
	}

	visit(err)
	if len(leaves) <= maxFindings {
		return leaves
	}

	slices.SortStableFunc(leaves, func(a, b *jsonschema.ValidationError) int {
		return len(b.InstanceLocation) - len(a.InstanceLocation)
	})
	return slices.Clone(leaves[:maxFindings])
}

// hasNestedID says whether the document may have more than one schema resource.
func hasNestedID(value any, isRoot bool) bool {
	children, _ := value.([]any)
	if object, isObject := value.(map[string]any); isObject {
		if !isRoot && object["$id"] != nil {
			return true
		}
		children = slices.Collect(maps.Values(object))
	}
	return slices.ContainsFunc(children, func(child any) bool { return hasNestedID(child, false) })
}

// identity is comparable, and differs between the objects and non-empty arrays of a payload.
func identity(value any) any {
	switch value.(type) {
	case map[string]any, []any:
		return reflect.ValueOf(value).Pointer()
	}
	return value
}

// size is the number of values, plus one for every bytesPerValue of strings and names.
func size(value any) int {
	total := 1
	switch value := value.(type) {
	case map[string]any:
		for name, member := range value {
			total += len(name)/bytesPerValue + size(member)
		}
	case []any:
		for _, item := range value {
			total += size(item)
		}
	case string:
		total += len(value) / bytesPerValue
	}
	return total
}

func reachable(pending []*jsonschema.Schema, next func(*jsonschema.Schema) []*jsonschema.Schema) map[*jsonschema.Schema]bool {
	found := map[*jsonschema.Schema]bool{}
	for ; len(pending) > 0; pending = pending[1:] {
		if s := pending[0]; s != nil && !found[s] {
			found[s], pending = true, append(pending, next(s)...)
		}
	}
	return found
}

// appliedInPlace returns the subschemas that apply to the same value. Some are nil.
func appliedInPlace(s *jsonschema.Schema) []*jsonschema.Schema {
	found := slices.Concat(s.AllOf, s.AnyOf, s.OneOf, slices.Collect(maps.Values(s.DependentSchemas)))
	for _, dependency := range s.Dependencies {
		schema, _ := dependency.(*jsonschema.Schema)
		found = append(found, schema)
	}
	if s.DynamicRef != nil {
		found = append(found, s.DynamicRef.Ref)
	}
	return append(found, s.Ref, s.RecursiveRef, s.Not, s.If, s.Then, s.Else)
}

// appliedBelow returns the subschemas that apply to members, names and items. Some are nil.
func appliedBelow(s *jsonschema.Schema) []*jsonschema.Schema {
	found := slices.Concat(s.PrefixItems, slices.Collect(maps.Values(s.Properties)), slices.Collect(maps.Values(s.PatternProperties)))
	additional, _ := s.AdditionalProperties.(*jsonschema.Schema)
	return append(found, additional, s.PropertyNames, s.UnevaluatedProperties, s.Items2020, s.Contains, s.UnevaluatedItems)
}
