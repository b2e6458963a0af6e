package countersign

// The cause and the remedy of common mistakes. golden/hints.json has the texts that all the libraries share. A hint
// names fields and types, and never a payload's values.

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/santhosh-tekuri/jsonschema/v6"
)

const (
	notJSONHint          = "the payload is not JSON; pass an object whose values JSON can represent, or valid JSON text"
	missingDirectoryHint = "the contracts directory does not exist; check its path, which is relative to the working" +
		" directory, and that your build includes it"
	otherRuleHint = "each finding names a field and the schema's rule that it breaks;" +
		" add or correct the field, or change the rule in a new version of the contract"
)

// violation is a finding, split into its field and its rule.
type violation struct{ place, rule string }

// explainSetup adds a hint to the error of a statement that could not call its function. Programs assert the error's
// type, so it is changed in place, and not wrapped.
func explainSetup(err error, statement string) error {
	hint := setupHint(SQLState(err), statement)
	if hint == "" {
		return err
	}

	// pgx and lib/pq agree on the fields' names, and print only the message.
	server, _ := errors.AsType[serverError](err)
	if fields := reflect.Indirect(reflect.ValueOf(server)); fields.Kind() == reflect.Struct {
		message, ownHint := fields.FieldByName("Message"), fields.FieldByName("Hint")
		if isWritableText(message) && isWritableText(ownHint) {
			message.SetString(message.String() + "; " + hint)
			ownHint.SetString(hint)
			return err
		}
	}

	slog.Warn("countersign: " + hint)
	return err
}

func isWritableText(field reflect.Value) bool {
	return field.CanSet() && field.Kind() == reflect.String
}

func setupHint(state, statement string) string {
	if strings.Contains(statement, "countersign.prepare_test_database") {
		return "" // It needs the schema's owner, and not a role.
	}

	role, migrate := "countersign_business", "run `countersign migrate`"
	if strings.Contains(statement, "countersign.receive") {
		role = "countersign_consumer"
		migrate += ", with `--only receipts` if the database only receives events"
	}
	if strings.Contains(statement, "countersign.take_requests") {
		role = "countersign_consumer"
		migrate += "; a worker must connect to the database of `countersign serve`"
	}

	switch state {
	case "3F000":
		return "this database has no Countersign schema; check the database's name, and " + migrate
	case "42883":
		return "the Countersign schema is incomplete or older than this library; " + migrate +
			". If your own migration tool installs the schema, add a new migration file from `countersign migrate --sql`"
	case "42501":
		return fmt.Sprintf("the database user lacks the role %s; run `GRANT %[1]s TO your_user` as an administrator", role)
	}
	return ""
}

// versions returns each loaded contract's versions, in any order.
func (o *Outbox) versions() map[string][]int {
	versions := map[string][]int{}
	for stem := range o.schemas {
		if match := versioned.FindStringSubmatch(stem); match != nil {
			version, _ := strconv.Atoi(match[2])
			versions[match[1]] = append(versions[match[1]], version)
		}
	}
	return versions
}

// unknownContractHint explains a contract version that the outbox lacks.
func (o *Outbox) unknownContractHint(contract string) string {
	versions := o.versions()
	if len(versions) == 0 {
		return "the contracts directory has no contracts; check its path, and that your build includes it"
	}

	if known := versions[contract]; known != nil {
		var numbers []string
		for _, version := range slices.Sorted(slices.Values(known)) {
			numbers = append(numbers, strconv.Itoa(version))
		}
		return "the contracts directory has only these versions of " + contract + ": " + strings.Join(numbers, ", ") +
			"; append with one of them, or add the version with `countersign contracts add`"
	}

	nearest := slices.MinFunc(slices.Sorted(maps.Keys(versions)), func(a, b string) int {
		return editDistance(contract, a) - editDistance(contract, b)
	})
	if 3*editDistance(contract, nearest) > len(nearest) {
		return "no contract has a similar name; check the order of the arguments, and pass a name such as " + nearest +
			", not a topic or an id, or add the contract with `countersign contracts add`"
	}
	return "the nearest name in the contracts directory is " + nearest +
		"; correct the name, or add the contract with `countersign contracts add`"
}

// payloadHint explains the findings of a payload, with a line for each kind of mistake.
func (o *Outbox) payloadHint(contract string, version int, findings []string, text []byte) string {
	payload, err := jsonschema.UnmarshalJSON(bytes.NewReader(text))
	if err != nil {
		return notJSONHint
	}

	var violations []violation
	for _, finding := range findings {
		if colon := strings.LastIndex(finding, ": "); colon >= 0 {
			violations = append(violations, violation{finding[:colon], finding[colon+2:]})
		}
	}

	hints := []string{o.undeclaredHint(contract, version, violations, text), typeHint(violations, payload), timeHint(violations)}
	return strings.Join(slices.DeleteFunc(hints, func(hint string) bool { return hint == "" }), "\n")
}

// bodyHint explains a webhook body that is not an event envelope.
func bodyHint(body []byte) string {
	var value any
	cause := "the body is not JSON"
	if len(body) == 0 {
		cause = "the body is empty"
	} else if json.Unmarshal(body, &value) == nil {
		cause = "the body has the JSON type " + jsonType(value) + ", and is not an envelope"
	}
	return cause + "; pass the whole request body as it was received, before anything else reads or encodes it"
}

func (o *Outbox) undeclaredHint(contract string, version int, violations []violation, text []byte) string {
	var fields []string
	for _, one := range violations {
		// The validator reports a field that unevaluatedProperties forbids as "not allowed".
		if one.rule == "additionalProperties" || one.rule == "not allowed" {
			fields = append(fields, one.place)
		}
	}

	if fields == nil {
		return ""
	}

	newer := slices.DeleteFunc(slices.Sorted(slices.Values(o.versions()[contract])), func(other int) bool { return other <= version })
	cause := fmt.Sprintf("version %d of %s does not declare %s", version, contract, strings.Join(fields, ", "))
	if len(newer) == 0 {
		return fmt.Sprintf("%s; remove each undeclared field, or if the model has gained a field, add version %d"+
			" with `countersign contracts add`, and append with that version", cause, version+1)
	}

	for _, other := range newer {
		if schema := o.schemas[fmt.Sprintf("%s.v%d", contract, other)]; schema != nil && len(schema.check(text)) == 0 {
			return fmt.Sprintf("%s; version %d accepts the payload, so set that version in the event type or the append", cause, other)
		}
	}
	return cause + "; remove each undeclared field, or append with a version that declares it"
}

func typeHint(violations []violation, payload any) string {
	for _, one := range violations {
		required, isType := strings.CutPrefix(one.rule, "type ")
		// With more findings at or below the place, this one may be about one alternative of a union.
		hasOthers := slices.ContainsFunc(violations, func(other violation) bool {
			return other != one && strings.HasPrefix(other.place+"/", one.place+"/")
		})
		value, found := valueAt(one.place, payload)
		if !isType || hasOthers || !found {
			continue
		}

		cause := fmt.Sprintf("%s has the JSON type %s, but the schema requires %s", one.place, jsonType(value), required)
		if one.place == "payload" {
			return cause + "; pass an object, and do not encode it as JSON twice"
		}
		return cause + "; convert the value to the schema's type, or change that type in a new version of the contract"
	}
	return ""
}

func timeHint(violations []violation) string {
	for _, one := range violations {
		if one.rule == "format date-time" {
			return one.place + " is not an RFC 3339 time with a UTC offset; give the time a zone, and write it like 2026-01-31T09:30:00Z"
		}
	}
	return ""
}

// valueAt returns the value at a finding's place. It finds none if the place has a hidden name.
func valueAt(place string, value any) (any, bool) {
	for _, step := range strings.Split(place, "/")[1:] {
		found := false
		switch parent := value.(type) {
		case map[string]any:
			value, found = parent[strings.NewReplacer("~1", "/", "~0", "~").Replace(step)]
		case []any:
			if index, err := strconv.ParseUint(step, 10, 31); err == nil && int(index) < len(parent) {
				value, found = parent[index], true
			}
		}
		if !found {
			return nil, false
		}
	}
	return value, true
}

func jsonType(value any) string {
	switch value.(type) {
	case map[string]any:
		return "object"
	case []any:
		return "array"
	case string:
		return "string"
	case bool:
		return "boolean"
	case nil:
		return "null"
	}
	return "number"
}

// editDistance is the Levenshtein distance.
func editDistance(left, right string) int {
	row := make([]int, len(right)+1)
	for index := range row {
		row[index] = index
	}

	for _, character := range []byte(left) {
		previous := slices.Clone(row)
		row[0]++
		for index, other := range []byte(right) {
			replaced := previous[index]
			if character != other {
				replaced++
			}
			row[index+1] = min(row[index]+1, previous[index+1]+1, replaced)
		}
	}
	return row[len(right)]
}
