package countersign

import (
	"encoding/json"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
)

type boundsTable struct {
	Schemas map[string]json.RawMessage
	Cases   []struct {
		Name, Schema string
		Value        [][2]any
		Valid        bool
		TooComplexIn []string `json:"too_complex_in"`
	}
}

// TestMain has changed to shared-contract.
func readBounds(t *testing.T) (table boundsTable) {
	file, _ := os.ReadFile("golden/bounds.json")
	if err := json.Unmarshal(file, &table); err != nil || len(table.Cases) == 0 {
		t.Fatal(err)
	}
	return table
}

func mustCompile(t *testing.T, text []byte) *schema {
	compiled, err := compile(text)
	if err != nil {
		t.Fatal(err)
	}
	return compiled
}

func chain(levels int, leaf string) []byte {
	return []byte(`{"value":` + strings.Repeat(`{"next":`, levels) + leaf + strings.Repeat("}", levels+1))
}

func TestValidationIsBounded(t *testing.T) {
	table := readBounds(t)
	for _, one := range table.Cases {
		t.Run(one.Name, func(t *testing.T) {
			var value strings.Builder
			for _, part := range one.Value {
				for index := range int(part[1].(float64)) {
					value.WriteString(strings.ReplaceAll(part[0].(string), "#", strconv.Itoa(index)))
				}
			}
			findings := mustCompile(t, table.Schemas[one.Schema]).check([]byte(`{"value":` + value.String() + "}"))
			if (len(findings) == 0) != one.Valid || len(findings) > 20 {
				t.Fatal(findings)
			}
			for _, finding := range findings {
				if !strings.HasPrefix(finding, "payload/value") ||
					strings.Contains(finding, "too complex") != slices.Contains(one.TooComplexIn, "go") {
					t.Error(finding)
				}
			}
		})
	}
}

func TestBoundedValidationRejectsDeepNesting(t *testing.T) {
	findings := mustCompile(t, readBounds(t).Schemas["allOf"]).check(chain(9_000, "1"))
	if len(findings) != 1 || !strings.HasPrefix(findings[0], "payload/value: too complex to validate within the limit of 500 levels") {
		t.Fatal(findings)
	}
}

func TestBoundedValidationsShareNoState(t *testing.T) {
	compiled := mustCompile(t, readBounds(t).Schemas["allOf"])
	var group sync.WaitGroup
	for index := range 16 {
		group.Go(func() {
			for range 10 {
				leaf := []string{"{}", "1"}[index%2]
				if findings := compiled.check(chain(20, leaf)); len(findings) != index%2 {
					t.Error(leaf, findings)
				}
			}
		})
	}
	group.Wait()
}

func TestBoundedValidationKeepsTheDynamicScope(t *testing.T) {
	compiled := mustCompile(t, []byte(`{"$ref": "outer#/$defs/start", "$defs": {
		"outer": {"$id": "outer", "$defs": {
			"start": {"$ref": "inner#/$defs/start"}, "leaf": {"$dynamicAnchor": "leaf", "type": "string"}}},
		"inner": {"$id": "inner", "$defs": {
			"start": {"$dynamicRef": "#leaf"}, "leaf": {"$dynamicAnchor": "leaf", "type": "number"}}}}}`))
	if valid, invalid := compiled.check([]byte(`"a"`)), compiled.check([]byte(`1`)); valid != nil || invalid == nil {
		t.Fatal(valid, invalid)
	}
}

func TestRejectsANumberThatCannotBeCompared(t *testing.T) {
	// The validator hashes the items of a long array, and compares those of a short one.
	long := strings.Repeat(",0", 30)
	for _, rule := range []string{`"items": {"minimum": 0}`, `"items": {"exclusiveMaximum": 0}`, `"items": {"multipleOf": 2}`, `"uniqueItems": true`} {
		compiled := mustCompile(t, []byte(`{"properties": {"totals": {`+rule+`}}}`))
		for _, number := range []string{"1e9999999", "-1e9999999", "1e-9999999", "1e99999999999999999999"} {
			findings := compiled.check([]byte(`{"totals": [2,` + number + long + `]}`))
			if !slices.Equal(findings, []string{"payload/totals/1: the number's exponent is out of range"}) {
				t.Error(rule, number, findings)
			}
		}
		if findings := compiled.check([]byte(`{"totals": []}`)); findings != nil {
			t.Error(rule, findings)
		}
	}
}
