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
		written, _ := json.Marshal(text)
		if hasReplacedBytes(written) != isInvalid {
			t.Errorf("%s: expected %t", written, isInvalid)
		}
	}
}
