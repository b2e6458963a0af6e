package countersign

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"math"
	"slices"
	"strings"
)

// jsonSHA256 is the identity of a schema, as shared-contract/golden/README.md specifies. Formatting does not change it.
func jsonSHA256(value any) string {
	data := "n"
	switch value := value.(type) {
	case bool:
		if data = "f"; value {
			data = "t"
		}
	case json.Number:
		number, _ := value.Float64() // Out of range, it is an infinity.
		if number == 0 {
			number = 0 // Turns -0 into 0.
		}
		data = string(binary.BigEndian.AppendUint64([]byte("d"), math.Float64bits(number)))
	case string:
		data = "s" + value
	case []any:
		var items []string
		for _, item := range value {
			items = append(items, jsonSHA256(item))
		}
		data = "a" + strings.Join(items, "")
	case map[string]any:
		var members []string
		for name, member := range value {
			members = append(members, jsonSHA256(name)+jsonSHA256(member))
		}
		slices.Sort(members)
		data = "o" + strings.Join(members, "")
	}

	hash := sha256.Sum256([]byte(data))
	return hex.EncodeToString(hash[:])
}
