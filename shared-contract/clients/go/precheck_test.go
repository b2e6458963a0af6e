package countersign

import (
	"fmt"
	"strings"
	"testing"

	"github.com/santhosh-tekuri/jsonschema/v6"
)

var precheckKeywords = []string{
	`"type":"object"`, `"type":"array"`, `"type":"string"`, `"type":"integer"`, `"type":"number"`, `"type":["boolean","null"]`,
	`"enum":["a",true,null,{},[]]`, `"const":"ab"`, `"const":null`, `"format":"date"`, `"format":"uri"`,
	`"required":["a"]`, `"properties":{"a":{"type":"integer"},"b":false}`, `"minProperties":1`, `"maxProperties":1`,
	`"additionalProperties":false`, `"additionalProperties":true`, `"additionalProperties":{"type":"string"}`,
	`"items":{"type":"integer"}`, `"items":false`, `"minItems":1`, `"maxItems":1`,
	`"minLength":2`, `"maxLength":1`, `"pattern":"^a"`,
	`"minimum":1`, `"maximum":1`, `"exclusiveMinimum":1`, `"exclusiveMaximum":1`, `"minimum":0.5`,
	`"maximum":9007199254740992`, `"exclusiveMaximum":9223372036854775808`,
	`"allOf":[{"minimum":0},{"maximum":1}]`, `"anyOf":[{"type":"null"},{"type":"string","minLength":2}]`,
	`"$ref":"#/$defs/positive"`, `"title":"t","description":"d","default":1,"examples":[1],"deprecated":true`,
}

var precheckValues = []string{
	`null`, `true`, `false`, `""`, `"a"`, `"ab"`, `"ba"`, `"é"`, `"1"`, `"2027-01-05"`, `"2027-02-30"`, `"urn:a"`,
	`-1`, `-0`, `0`, `1`, `2`, `0.5`, `1.0`, `1.5`, `1e2`, `1e-2`, `1.0000000000000000001`,
	`9007199254740992`, `9007199254740993`, `9223372036854775807`, `9223372036854775808`, `-9223372036854775809`,
	`[]`, `[1]`, `[1,"a"]`, `[1,2]`, `{}`, `{"a":1}`, `{"a":null}`, `{"a":"a"}`, `{"b":1}`, `{"c":"a"}`, `{"a":1,"c":1}`,
}

func TestPrecheckAgreesWithTheValidator(t *testing.T) {
	for index, first := range precheckKeywords {
		for _, second := range precheckKeywords[index:] {
			source := fmt.Sprintf(`{"$defs":{"positive":{"type":"integer","minimum":1}},%s,%s}`, first, second)
			compiled := mustCompile(t, []byte(source))
			if compiled.precheck == nil {
				t.Fatalf("%s has no precheck", source)
			}

			validator := <-compiled.idle
			for _, text := range precheckValues {
				value, _ := jsonschema.UnmarshalJSON(strings.NewReader(text))
				violations, _ := validator.validate(value)
				isLeftToValidator := strings.Contains(source, "enum") && (text == "{}" || text == "[]")
				if accepted := compiled.precheck.accepts(value); accepted != (len(violations) == 0 && !isLeftToValidator) {
					t.Errorf("%s, %s: accepted is %t with %d violations", source, text, accepted, len(violations))
				}
			}
		}
	}
}

func TestValidatorDecidesWhatThePrecheckDoesNotAccept(t *testing.T) {
	compiled := mustCompile(t, []byte(`{"enum":[1]}`))
	if findings := compiled.check([]byte("1.0")); len(findings) > 0 {
		t.Error(findings)
	}
	if findings := compiled.check([]byte("2")); len(findings) == 0 {
		t.Error("2 was accepted")
	}
}

func TestUnsupportedSchemasGetNoPrecheck(t *testing.T) {
	for _, keyword := range []string{
		`"not":{}`, `"oneOf":[{}]`, `"if":{},"then":false`, `"multipleOf":2`, `"uniqueItems":true`, `"contains":{}`,
		`"prefixItems":[{}]`, `"patternProperties":{"a":{}}`, `"propertyNames":false`, `"dependentRequired":{"a":["b"]}`,
		`"dependentSchemas":{"a":false}`, `"unevaluatedProperties":false`, `"unevaluatedItems":false`,
		`"$ref":"#"`, `"$dynamicRef":"#"`, `"$id":"old","$schema":"http://json-schema.org/draft-07/schema#"`,
		`"allOf":[{}` + strings.Repeat(",{}", maxPrecheckSubschemas) + `]`,
	} {
		if mustCompile(t, []byte(`{"properties":{"a":{`+keyword+`}}}`)).precheck != nil {
			t.Errorf("%.60s has a precheck", keyword)
		}
	}
}
