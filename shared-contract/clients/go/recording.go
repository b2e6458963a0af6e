package countersign

import (
	"crypto/rand"
	"encoding/json"
	"io/fs"
	"slices"
	"sync"
)

// RecordingOutbox validates and records appends without a database, for unit tests. Give its Outbox to the code under
// test; it ignores the transaction, which may be nil.
//
// The database's own checks do not run: id syntax, payload size, duplicates and the tenant policy.
type RecordingOutbox struct {
	*Outbox
	mutex  sync.Mutex
	events []RecordedEvent
}

// RecordedEvent is an accepted append.
type RecordedEvent struct {
	ID, Contract, AggregateID string
	Sequence                  int64
	Payload                   json.RawMessage
	// The options by their SQL argument names, such as "tenant_id". A scheduled event has a time.Time as "deliver_at",
	// and its "key" if it has one.
	Options map[string]any
}

// LoadRecording reads contracts as [Load] does.
func LoadRecording(contracts fs.FS) (*RecordingOutbox, error) {
	outbox, err := Load(contracts)
	outbox.recorder = &RecordingOutbox{Outbox: outbox}
	return outbox.recorder, err
}

// Events returns the accepted appends so far, and the scheduled events that were not cancelled or replaced, in order.
func (r *RecordingOutbox) Events() []RecordedEvent {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	return slices.Clone(r.events)
}

func (r *RecordingOutbox) record(arguments map[string]any) string {
	event := RecordedEvent{
		ID: rand.Text(), Contract: arguments["contract"].(string), AggregateID: arguments["aggregate_id"].(string),
		Sequence: Unsequenced, Payload: json.RawMessage(arguments["payload"].(string)), Options: arguments,
	}
	if id, ok := arguments["event_id"].(string); ok {
		event.ID = id
	}
	if sequence, ok := arguments["sequence"].(int64); ok {
		event.Sequence = sequence
	}

	for _, name := range []string{"contract", "aggregate_id", "sequence", "payload", "schema_sha256"} {
		delete(event.Options, name)
	}

	r.mutex.Lock()
	defer r.mutex.Unlock()
	if key, ok := arguments["key"]; ok {
		r.events = slices.DeleteFunc(r.events, func(earlier RecordedEvent) bool {
			return earlier.Options["key"] == key && earlier.Options["tenant_id"] == arguments["tenant_id"]
		})
	}

	r.events = append(r.events, event)
	return event.ID
}

func (r *RecordingOutbox) remove(tenant any, matches func(RecordedEvent) bool) bool {
	if tenant == "system" {
		tenant = nil
	}

	r.mutex.Lock()
	defer r.mutex.Unlock()
	before := len(r.events)
	r.events = slices.DeleteFunc(r.events, func(event RecordedEvent) bool {
		return matches(event) && event.Options["deliver_at"] != nil && event.Options["tenant_id"] == tenant
	})
	return len(r.events) < before
}
