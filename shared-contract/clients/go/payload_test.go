package countersign

import (
	"encoding/json"
	"testing"
)

func TestFindsInvalidUTF8ThatEncodingJSONReplaced(t *testing.T) {
	for text, isInvalid := range map[string]bool{
		"":                 false,
		"café \uFFFD":      false,
		`\ufffd`:           false,
		`\\ufffd \ufffd`:   false,
		"caf\xc3":          true,
		"\xff":             true,
		`\` + "\xff":       true,
		`\\` + "\xff":      true,
		`\ufffd` + "\xff":  true,
		`\ufffd\` + "\xff": true,
	} {
		for _, payload := range []any{text, map[string]int{text: 1}, struct{ Notes []string }{[]string{text}}} {
			expected, _ := json.Marshal(payload)
			written, hasInvalidUTF8, err := marshal(payload)
			if err != nil || hasInvalidUTF8 != isInvalid || string(written) != string(expected) {
				t.Errorf("%#v: got %s, %t and %v; expected %s and %t", payload, written, hasInvalidUTF8, err, expected, isInvalid)
			}
		}
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
