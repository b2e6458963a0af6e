package countersign

import (
	"encoding/json"
	"os"
	"testing"
	"testing/fstest"
)

// TestMain has changed to shared-contract.
func TestSchemaIdentityMatchesTheGoldenVectors(t *testing.T) {
	var vectors []struct {
		Texts  []string
		SHA256 string `json:"json_sha256"`
	}
	file, _ := os.ReadFile("golden/schema-identity.json")
	if err := json.Unmarshal(file, &vectors); err != nil || len(vectors) == 0 {
		t.Fatal(err)
	}
	for _, vector := range vectors {
		for _, text := range vector.Texts {
			if schema, err := compile([]byte("\uFEFF" + text)); err != nil || schema.sha256 != vector.SHA256 {
				t.Error(text, err)
			}
		}
	}
}

func TestASchemaThatIsNotUTF8IsNamedWithTheRemedy(t *testing.T) {
	_, err := Load(fstest.MapFS{"a.b.v1.schema.json": {Data: []byte("{\"const\": \"caf\xE9\"}")}})
	if err == nil || err.Error() != "a.b.v1.schema.json: not valid UTF-8; save the file as UTF-8" {
		t.Fatal(err)
	}
}
