package countersign

import (
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"time"
)

// Event is a received event. Fields that its wire format lacks are zero. For a source other than a webhook or Kafka,
// set ID and Content yourself.
type Event struct {
	ID string
	// The bytes as received. A duplicate has the same.
	Content  []byte
	TenantID string
	// The record's timestamp. Without it, ErrTooOld is never returned.
	WrittenAt   time.Time
	Contract    string
	Version     int
	AggregateID string
	// Nil for a tombstone record.
	Payload json.RawMessage
	// These and the following fields are also zero if the record has them in another syntax.
	CorrelationID, CausationID string
	OccurredAt                 time.Time
	// The aggregate's version.
	Sequence int64
	// Orders events that share a sequence.
	EventIndex int
	// From 1, plus one for each failure that counted. Only a subscription sends it.
	Attempt int
	// W3C Trace Context.
	Traceparent, Tracestate string
	// A set of handlers ignores such an event if it has no handler for the contract.
	IsFromKafka bool
}

// String leaves out the payload and the tenant, so that an event can be logged.
func (e Event) String() string { return fmt.Sprintf("event %q (%s v%d)", e.ID, e.Contract, e.Version) }

// KafkaHeader matches the record headers of franz-go and kafka-go.
type KafkaHeader interface {
	~struct {
		Key   string
		Value []byte
	}
}

// EventFromWebhook parses the raw body of a webhook request. Verify its signature first, or call [Inbox.HandleWebhook].
// The request's http.Header is optional, and adds the attempt, the trace context and WrittenAt. The error is
// [ErrMalformedEvent].
func EventFromWebhook(body []byte, header ...map[string][]string) (Event, error) {
	event, ok := fromEnvelope(body)
	if !ok || event.ID == "" {
		return Event{}, ownErrorf("%w: the request body is not an event envelope (hint: %s)", ErrMalformedEvent, bodyHint(body))
	}

	event.Content = body
	for _, given := range header {
		event = event.withRequestHeaders(byPlainName(given))
	}
	return event, nil
}

// withRequestHeaders takes a subscription's headers by their lower-case names.
func (e Event) withRequestHeaders(named map[string]string) Event {
	if attempt, err := strconv.ParseUint(named["countersign-attempt"], 10, 31); err == nil {
		e.Attempt = int(attempt)
	}
	if millis, err := strconv.ParseUint(named["countersign-record-time"], 10, 47); err == nil && millis > 0 {
		e.WrittenAt = time.UnixMilli(int64(millis))
	}
	return e.withTrace(named["traceparent"], named["tracestate"])
}

// withTrace changes nothing without a traceparent.
func (e Event) withTrace(traceparent, tracestate string) Event {
	if traceparent != "" {
		e.Traceparent, e.Tracestate = traceparent, tracestate
	}
	return e
}

// EventFromKafka parses a record in any wire format, or one from Debezium's outbox router. The error is
// [ErrMalformedEvent].
func EventFromKafka[H KafkaHeader](value []byte, headers []H, timestamp time.Time) (Event, error) {
	named := map[string]string{}
	for _, header := range headers {
		pair := struct {
			Key   string
			Value []byte
		}(header)
		named[pair.Key] = string(pair.Value)
	}

	var event Event
	var ok bool

	switch {
	case strings.HasPrefix(named["content-type"], "application/cloudevents+json"):
		event, ok = fromCloudEvent(value)
	case named["ce_id"] != "":
		event, ok = fromHeaders(value,
			named["ce_id"], named["ce_tenantid"], named["ce_contractid"], named["ce_payloadversion"], named["ce_subject"])
		event = event.withContext(
			named["ce_correlationid"], named["ce_causationid"], named["ce_time"], named["ce_aggregatesequence"], named["ce_eventindex"])
	case named["id"] != "" && (named["aggregate-id"] != "" || named["contract-id"] == ""):
		event, ok = fromHeaders(value,
			named["id"], named["tenant-id"], named["contract-id"], named["payload-version"], named["aggregate-id"])
		event = event.withContext(
			named["correlation-id"], named["causation-id"], named["occurred-at"], named["aggregate-sequence"], named["event-index"])
	default:
		event, ok = fromEnvelope(value)
	}

	if !ok || event.ID == "" {
		return Event{}, ownErrorf(
			"%w: the record needs a JSON value and an event id in a known wire format", ErrMalformedEvent)
	}

	event.Content, event.IsFromKafka = value, true
	if timestamp.UnixMilli() > 0 {
		event.WrittenAt = timestamp
	}
	return event.withTrace(named["ce_traceparent"], named["ce_tracestate"]).withTrace(named["traceparent"], named["tracestate"]), nil
}

// The parsers return no error, because the JSON decoder's may quote the payload.

func fromEnvelope(content []byte) (Event, bool) {
	var envelope struct {
		EventID, TenantID, ContractID string
		PayloadVersion                int
		Aggregate                     struct {
			ID                   string
			Sequence, EventIndex lenientText
		}
		CorrelationID, CausationID, OccurredAt lenientText
		Payload                                json.RawMessage
	}
	err := json.Unmarshal(content, &envelope)

	event := Event{
		ID: envelope.EventID, TenantID: envelope.TenantID, Contract: envelope.ContractID,
		Version: envelope.PayloadVersion, AggregateID: envelope.Aggregate.ID, Payload: envelope.Payload,
	}
	return event.withContext(envelope.CorrelationID.text, envelope.CausationID.text, envelope.OccurredAt.text,
		envelope.Aggregate.Sequence.digits, envelope.Aggregate.EventIndex.digits), err == nil && envelope.Payload != nil
}

func fromCloudEvent(content []byte) (Event, bool) {
	var document struct {
		ID, TenantID, ContractID, Subject string
		PayloadVersion                    json.Number
		Data                              json.RawMessage
		CorrelationID, CausationID, Time  lenientText
		AggregateSequence, EventIndex     lenientText
		Traceparent, Tracestate           lenientText
	}
	if json.Unmarshal(content, &document) != nil {
		return Event{}, false
	}

	event, ok := fromHeaders(document.Data,
		document.ID, document.TenantID, document.ContractID, document.PayloadVersion.String(), document.Subject)
	event = event.withTrace(document.Traceparent.text, document.Tracestate.text)
	return event.withContext(document.CorrelationID.text, document.CausationID.text, document.Time.text,
		document.AggregateSequence.digits, document.EventIndex.digits), ok
}

func fromHeaders(payload []byte, id, tenantID, contract, version, aggregateID string) (Event, bool) {
	event := Event{ID: id, TenantID: tenantID, Contract: contract, AggregateID: aggregateID}
	if len(payload) > 0 {
		event.Payload = payload
	}
	var err error
	if version != "" {
		event.Version, err = strconv.Atoi(version)
	}
	return event, err == nil && (event.Payload == nil || json.Valid(payload))
}

// lenientText accepts any JSON value, because another producer's use of a name must not make its record malformed.
type lenientText struct {
	text   string // empty unless the value is a string
	digits string // the value without quotes
}

func (l *lenientText) UnmarshalJSON(value []byte) error {
	_ = json.Unmarshal(value, &l.text)
	l.digits = strings.Trim(string(value), `"`)
	return nil
}

func (e Event) withContext(correlationID, causationID, occurredAt, sequence, eventIndex string) Event {
	e.CorrelationID, e.CausationID = correlationID, causationID
	e.OccurredAt, _ = time.Parse(time.RFC3339, strings.ToUpper(occurredAt))
	if number, err := strconv.ParseUint(sequence, 10, 63); err == nil {
		e.Sequence = int64(number)
	}
	if number, err := strconv.ParseUint(eventIndex, 10, 31); err == nil {
		e.EventIndex = int(number)
	}
	return e
}
