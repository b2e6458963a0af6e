package countersign

// The validator allocates for every value, and converts every number to a fraction. This file recognizes valid payloads
// of common schemas without that cost. It never rejects: a payload that it does not accept goes to the validator.

import (
	"cmp"
	"encoding/json"
	"math/big"
	"reflect"
	"slices"
	"strconv"
	"unicode/utf8"

	"github.com/santhosh-tekuri/jsonschema/v6"
)

// maxPrecheckSubschemas limits a schema's size with its references expanded, which also excludes recursive schemas.
// A schema of this size reaches neither maxDepth nor stepsPerValue, so a precheck needs no limits of its own.
const maxPrecheckSubschemas = 400

// precheckFields are the fields of jsonschema.Schema that a precheck enforces or that constrain nothing. A schema that
// sets any other, including one from a newer version of the library, gets no precheck.
var precheckFields = []string{
	"Bool", "Ref", "AllOf", "AnyOf", "Types", "Enum", "Const", "Format",
	"Required", "Properties", "AdditionalProperties", "MinProperties", "MaxProperties",
	"Items2020", "MinItems", "MaxItems", "MinLength", "MaxLength", "Pattern",
	"Minimum", "Maximum", "ExclusiveMinimum", "ExclusiveMaximum",
	"DraftVersion", "Location", "ID", "Anchor",
	"Title", "Description", "Default", "Comment", "ReadOnly", "WriteOnly", "Examples", "Deprecated",
}

// precheck is a subschema with its references expanded. It is immutable.
type precheck struct {
	rules             *jsonschema.Schema
	types             []string
	allOf, anyOf      []*precheck
	properties        map[string]*precheck
	additional, items *precheck
}

// newPrecheck returns nil for an unsupported schema. Call it before bounded, which rewrites the schema.
func newPrecheck(compiled *jsonschema.Schema) *precheck {
	builder := precheckBuilder{}
	built := builder.build(compiled)
	if builder.isUnsupported {
		return nil
	}
	return built
}

type precheckBuilder struct {
	subschemas    int
	isUnsupported bool
}

func (b *precheckBuilder) build(s *jsonschema.Schema) *precheck {
	if s == nil || b.isUnsupported {
		return nil
	}
	if b.subschemas++; b.subschemas > maxPrecheckSubschemas || !hasOnlyPrecheckFields(s) {
		b.isUnsupported = true
		return nil
	}

	p := &precheck{
		rules: s, allOf: b.buildAll(s.AllOf), anyOf: b.buildAll(s.AnyOf),
		properties: map[string]*precheck{}, items: b.build(s.Items2020),
	}
	if s.Types != nil {
		p.types = s.Types.ToStrings()
	}
	if s.Ref != nil {
		p.allOf = append(p.allOf, b.build(s.Ref))
	}

	for name, property := range s.Properties {
		p.properties[name] = b.build(property)
	}
	switch additional := s.AdditionalProperties.(type) {
	case bool:
		p.additional = &precheck{rules: &jsonschema.Schema{Bool: &additional}}
	case *jsonschema.Schema:
		p.additional = b.build(additional)
	}
	return p
}

func (b *precheckBuilder) buildAll(schemas []*jsonschema.Schema) (built []*precheck) {
	for _, s := range schemas {
		built = append(built, b.build(s))
	}
	return built
}

func hasOnlyPrecheckFields(s *jsonschema.Schema) bool {
	fields := reflect.ValueOf(s).Elem()
	for index := range fields.NumField() {
		field := fields.Type().Field(index)
		if field.IsExported() && !fields.Field(index).IsZero() && !slices.Contains(precheckFields, field.Name) {
			return false
		}
	}
	return s.DraftVersion == 2020
}

// accepts returns true only for a valid value. False means that the value is invalid, or that the validator must decide.
func (p *precheck) accepts(value any) bool {
	s := p.rules
	if s.Bool != nil {
		return *s.Bool
	}
	if s.Const != nil && !isListed(value, *s.Const) || s.Enum != nil && !isListed(value, s.Enum.Values...) {
		return false
	}
	if !p.acceptsByType(value) || s.Format != nil && s.Format.Validate(value) != nil {
		return false
	}

	for _, part := range p.allOf {
		if !part.accepts(value) {
			return false
		}
	}
	return len(p.anyOf) == 0 || slices.ContainsFunc(p.anyOf, func(choice *precheck) bool { return choice.accepts(value) })
}

func (p *precheck) acceptsByType(value any) bool {
	switch value := value.(type) {
	case map[string]any:
		return p.allows("object") && p.acceptsObject(value)
	case []any:
		return p.allows("array") && p.acceptsArray(value)
	case string:
		return p.allows("string") && p.acceptsString(value)
	case json.Number:
		return p.acceptsNumber(value)
	case bool:
		return p.allows("boolean")
	}
	return value == nil && p.allows("null")
}

func (p *precheck) allows(typeName string) bool {
	return len(p.types) == 0 || slices.Contains(p.types, typeName)
}

func (p *precheck) acceptsObject(object map[string]any) bool {
	for _, name := range p.rules.Required {
		if _, isPresent := object[name]; !isPresent {
			return false
		}
	}
	for name, member := range object {
		if property := cmp.Or(p.properties[name], p.additional); property != nil && !property.accepts(member) {
			return false
		}
	}
	return isWithin(len(object), p.rules.MinProperties, p.rules.MaxProperties)
}

func (p *precheck) acceptsArray(array []any) bool {
	if p.items != nil && slices.ContainsFunc(array, func(item any) bool { return !p.items.accepts(item) }) {
		return false
	}
	return isWithin(len(array), p.rules.MinItems, p.rules.MaxItems)
}

func (p *precheck) acceptsString(text string) bool {
	s := p.rules
	return isWithin(utf8.RuneCountInString(text), s.MinLength, s.MaxLength) && (s.Pattern == nil || s.Pattern.MatchString(text))
}

func (p *precheck) acceptsNumber(number json.Number) bool {
	s := p.rules
	if p.allows("number") && cmp.Or(s.Minimum, s.Maximum, s.ExclusiveMinimum, s.ExclusiveMaximum) == nil {
		return true
	}

	exact, ok := parseExactNumber(number)
	return ok && (p.allows("number") || p.allows("integer") && exact.isInteger()) &&
		(s.Minimum == nil || exact.compare(s.Minimum) >= 0) &&
		(s.Maximum == nil || exact.compare(s.Maximum) <= 0) &&
		(s.ExclusiveMinimum == nil || exact.compare(s.ExclusiveMinimum) > 0) &&
		(s.ExclusiveMaximum == nil || exact.compare(s.ExclusiveMaximum) < 0)
}

// exactNumber is its fraction, or its integer if the fraction is nil.
type exactNumber struct {
	integer  int64
	fraction *big.Rat
}

func parseExactNumber(number json.Number) (exactNumber, bool) {
	if integer, err := strconv.ParseInt(string(number), 10, 64); err == nil {
		return exactNumber{integer: integer}, true
	}
	fraction, ok := new(big.Rat).SetString(string(number))
	return exactNumber{fraction: fraction}, ok
}

func (n exactNumber) isInteger() bool {
	return n.fraction == nil || n.fraction.IsInt()
}

func (n exactNumber) compare(bound *big.Rat) int {
	switch {
	case n.fraction != nil:
		return n.fraction.Cmp(bound)
	case bound.IsInt() && bound.Num().IsInt64():
		return cmp.Compare(n.integer, bound.Num().Int64())
	}
	return new(big.Rat).SetInt64(n.integer).Cmp(bound)
}

// isListed finds only strings, booleans and null, which have one representation each.
func isListed(value any, values ...any) bool {
	switch value.(type) {
	case string, bool, nil:
		return slices.Contains(values, value)
	}
	return false
}

func isWithin(count int, minimum, maximum *int) bool {
	return (minimum == nil || count >= *minimum) && (maximum == nil || count <= *maximum)
}
