package countersign

import (
	"fmt"
	"net/url"
	"strconv"
	"strings"
)

// RecordMetadata is the metadata that a subscription forwards with a record. The webhook's signature does not cover it.
type RecordMetadata struct {
	// The forwarded headers, by lower-case name.
	Headers map[string][]byte
	// A CloudEvent's attributes and listed extensions.
	CloudEvent map[string]string
	// The schema's type name, such as an Avro record's full name.
	SchemaType              string
	Traceparent, Tracestate string
	// The number of values that exceeded the request's size limit.
	Omitted int
}

// Header returns a forwarded header as text, or "" if it is absent. The name's case does not matter.
func (m RecordMetadata) Header(name string) string { return string(m.Headers[strings.ToLower(name)]) }

// String leaves out the values, so that the metadata can be logged.
func (m RecordMetadata) String() string {
	return fmt.Sprintf("record metadata (schema type %q, %d headers)", m.SchemaType, len(m.Headers))
}

// MetadataFromWebhook decodes the http.Header of a webhook request.
func MetadataFromWebhook(header map[string][]string) RecordMetadata {
	metadata := RecordMetadata{Headers: map[string][]byte{}, CloudEvent: map[string]string{}}
	for name, value := range byPlainName(header) {
		decoded, err := url.PathUnescape(value)
		if err != nil {
			decoded = value
		}

		switch name {
		case "traceparent":
			metadata.Traceparent = value
		case "tracestate":
			metadata.Tracestate = value
		case "countersign-schema-type":
			metadata.SchemaType = decoded
		case "countersign-omitted-headers":
			metadata.Omitted, _ = strconv.Atoi(decoded)
		default:
			if forwarded, found := strings.CutPrefix(name, "countersign-header-"); found {
				metadata.Headers[forwarded] = []byte(decoded)
			} else if attribute, found := strings.CutPrefix(name, "countersign-ce-"); found {
				metadata.CloudEvent[attribute] = decoded
			}
		}
	}
	return metadata
}

// byPlainName returns each header's first value by its lower-case name. Proxies drop names with dots or underscores, so
// those also arrive escaped, and that value takes precedence.
func byPlainName(header map[string][]string) map[string]string {
	named := map[string]string{}
	for name, values := range header {
		if len(values) == 0 {
			continue
		}

		name = strings.ToLower(name)
		if rest, isEscaped := strings.CutPrefix(name, "countersign-escaped-"); isEscaped {
			kind, escaped, _ := strings.Cut(rest, "-")
			if plain, err := url.PathUnescape(strings.ReplaceAll(escaped, "-", "%")); err == nil {
				named["countersign-"+kind+"-"+plain] = values[0]
			}
		} else if _, exists := named[name]; !exists {
			named[name] = values[0]
		}
	}
	return named
}
