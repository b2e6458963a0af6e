package countersign

import (
	"bytes"
	"encoding/json"
	"errors"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/santhosh-tekuri/jsonschema/v6"
	"github.com/santhosh-tekuri/jsonschema/v6/kind"
)

// Any absolute URL will do; nothing is fetched.
const root = "schema:///"

const maxIdleValidators = 64

type schema struct {
	document any
	// A validator serves one payload at a time, so concurrent appends compile more of them.
	idle   chan *validator
	sha256 string
	source string
	// Nil if the schema has none.
	precheck *precheck
}

var identifier = regexp.MustCompile(`^[\w$/-]{0,64}$`)
var manyDigits = regexp.MustCompile(`(\d\D*){7}`)

// uri holds a text to RFC 3986, as relay and consumers do; url.Parse alone takes spaces and umlauts.
func uri(scheme string) func(any) error {
	form := regexp.MustCompile(`^([A-Za-z][0-9A-Za-z+.-]*:)` + scheme +
		`(//([!$%&-.0-;=@-Z_a-z~]|\[[0-9A-Fa-f:.]+\])*)?([!$&-;=?-Z_a-z~]|%[0-9A-Fa-f]{2})*` +
		`(#([!$&-;=?-Z_a-z~]|%[0-9A-Fa-f]{2})*)?$`)
	return func(value any) error {
		text, isText := value.(string)
		if isText && !form.MatchString(text) {
			return errors.New("not a valid RFC 3986 URI")
		}
		_, err := url.Parse(text)
		return err
	}
}

var errNotUTF8 = errors.New("not valid UTF-8; save the file as UTF-8")

func compile(text []byte) (*schema, error) {
	if !utf8.Valid(text) {
		return nil, errNotUTF8
	}

	text = bytes.TrimPrefix(text, []byte("\uFEFF"))
	document, err := jsonschema.UnmarshalJSON(bytes.NewReader(text))
	if err != nil {
		return nil, err
	}

	s := &schema{document, make(chan *validator, maxIdleValidators), jsonSHA256(document), string(text), nil}
	compiled, err := compileDocument(document)
	if err != nil {
		return nil, err
	}

	s.precheck = newPrecheck(compiled)
	s.idle <- bounded(compiled, document)
	return s, nil
}

func compileDocument(document any) (*jsonschema.Schema, error) {
	compiler := jsonschema.NewCompiler()
	compiler.AssertFormat()
	compiler.RegisterFormat(&jsonschema.Format{Name: "uri", Validate: uri("")})
	compiler.RegisterFormat(&jsonschema.Format{Name: "uri-reference", Validate: uri("?")})
	compiler.UseLoader(jsonschema.SchemeURLLoader{})
	if err := compiler.AddResource(root, document); err != nil {
		return nil, err
	}
	return compiler.Compile(root)
}

func (s *schema) newValidator() (*validator, error) {
	compiled, err := compileDocument(s.document)
	if err != nil {
		return nil, err
	}
	return bounded(compiled, s.document), nil
}

// check returns up to maxFindings things that are wrong with a payload.
func (s *schema) check(text []byte) (found []string) {
	value, err := jsonschema.UnmarshalJSON(bytes.NewReader(text))
	if err != nil {
		return []string{"payload: invalid JSON"}
	}
	if s.precheck != nil && s.precheck.accepts(value) {
		return nil
	}

	// The validator dereferences nil when it compares a number that big.Rat refuses, such as 1e9999999.
	defer func() {
		if cause := recover(); cause != nil {
			location, ok := findOutOfRangeNumber(value)
			if !ok {
				panic(cause)
			}
			found = []string{"payload" + s.pointer(location) + ": the number's exponent is out of range"}
		}
	}()

	var v *validator
	select {
	case v = <-s.idle:
	default:
		if v, err = s.newValidator(); err != nil {
			return []string{"contract: " + err.Error()}
		}
	}

	violations, exceeded := v.validate(value)
	select {
	case s.idle <- v:
	default:
	}

	if exceeded != nil {
		return []string{"payload" + s.pointer(exceeded.location) + ": too complex to validate within the limit of " +
			exceeded.limit + "; reduce the payload's nesting or simplify the schema"}
	}

	for _, violation := range violations {
		for _, finding := range s.findings(violation) {
			if len(found) < maxFindings && !slices.Contains(found, finding) {
				found = append(found, finding)
			}
		}
	}
	return found
}

// findOutOfRangeNumber returns the location of the first number that cannot be converted to a fraction.
func findOutOfRangeNumber(value any) (location []string, found bool) {
	switch value := value.(type) {
	case json.Number:
		_, ok := parseExactNumber(value)
		return nil, !ok
	case []any:
		for index, item := range value {
			if location, found := findOutOfRangeNumber(item); found {
				return slices.Insert(location, 0, strconv.Itoa(index)), true
			}
		}
	case map[string]any:
		for _, name := range slices.Sorted(maps.Keys(value)) {
			if location, found := findOutOfRangeNumber(value[name]); found {
				return slices.Insert(location, 0, name), true
			}
		}
	}
	return nil, false
}

// findings are pointer, rule and bound. The validator's own messages quote values.
func (s *schema) findings(invalid *jsonschema.ValidationError) []string {
	place := "payload" + s.pointer(invalid.InstanceLocation)
	switch failed := invalid.ErrorKind.(type) {
	case *kind.Required:
		return s.named(place, "required", failed.Missing)
	case *kind.DependentRequired:
		return s.named(place, "required", failed.Missing)
	case *kind.AdditionalProperties:
		return s.named(place, "additionalProperties", failed.Properties)
	case *kind.Type:
		return []string{place + ": type " + strings.Join(failed.Want, " or ")}
	}

	keyword := invalid.ErrorKind.KeywordPath()
	if len(keyword) == 0 {
		return []string{place + ": not allowed"}
	}
	return []string{place + ": " + keyword[0] + s.bound(invalid.SchemaURL, keyword[0])}
}

func (s *schema) named(place, rule string, names []string) (found []string) {
	for _, name := range names[:min(len(names), maxFindings)] {
		found = append(found, place+s.pointer([]string{name})+": "+rule)
	}
	return found
}

// pointer is a JSON Pointer. Map keys can be payload data, so any name but an identifier or a declared one is *.
func (s *schema) pointer(steps []string) (written string) {
	for _, step := range steps {
		plain := identifier.MatchString(step) && !manyDigits.MatchString(step)
		if !plain && !strings.Contains(s.source, `"`+step+`"`) {
			step = "*"
		}
		written += "/" + strings.NewReplacer("~", "~0", "/", "~1").Replace(step)
	}
	return written
}

// bound is what the schema says at a keyword, if that is one word or number.
func (s *schema) bound(location, keyword string) string {
	_, fragment, _ := strings.Cut(location, "#")
	fragment, _ = url.PathUnescape(fragment)
	at := s.document
	for _, step := range strings.Split(fragment+"/"+keyword, "/")[1:] {
		step = strings.NewReplacer("~1", "/", "~0", "~").Replace(step)
		switch node := at.(type) {
		case map[string]any:
			at = node[step]
		case []any:
			index, _ := strconv.Atoi(step)
			at = node[index]
		}
	}

	switch at := at.(type) {
	case string:
		return " " + at
	case json.Number:
		return " " + at.String()
	}
	return ""
}
