package countersign

import (
	"context"
	"encoding/json"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/jackc/pgx/v5"
)

const appendBatch = "SELECT array_to_string(countersign.append_many($1::text::json), ',')"

var rejectedIndex = regexp.MustCompile(`the event at index (\d+)`)

// OutgoingEvent is an event for [Outbox.AppendMany]. Create it with [NewEvent].
type OutgoingEvent struct {
	contract, aggregateID string
	sequence              int64
	payload               any
	options               []Option
}

// NewEvent returns an event with the arguments of [Outbox.Append].
func NewEvent(contract, aggregateID string, sequence int64, payload any, options ...Option) OutgoingEvent {
	return OutgoingEvent{contract, aggregateID, sequence, payload, options}
}

// BatchError is the error for a batch with an invalid event. It wraps that event's [Refused].
type BatchError struct {
	// The event's position in the batch.
	Index   int
	Refused *Refused
}

func (e *BatchError) Error() string { return fmt.Sprintf("event at index %d: %v", e.Index, e.Refused) }

func (e *BatchError) Unwrap() error { return e.Refused }

// AppendMany appends events in order, in one round trip, and returns their ids.
//
// It stores and rejects what [Outbox.Append] would. If one event is rejected, none is stored, and the error is a
// *BatchError.
func (o *Outbox) AppendMany(ctx context.Context, tx pgx.Tx, events ...OutgoingEvent) ([]string, error) {
	return o.appendMany(ctx, pgxTransaction{tx}, events)
}

// AppendManySQL is [Outbox.AppendMany] on the handles of [Outbox.AppendSQL].
func (o *Outbox) AppendManySQL(ctx context.Context, tx SQLTx, events ...OutgoingEvent) ([]string, error) {
	return o.appendMany(ctx, sqlTransaction{tx}, events)
}

func (o *Outbox) appendMany(ctx context.Context, tx transaction, events []OutgoingEvent) ([]string, error) {
	batch := make([]pgx.NamedArgs, len(events))
	for index, event := range events {
		batch[index] = o.arguments(ctx, event)
		why := o.judge(batch[index], event.payload)
		if len(why.findings) == 0 {
			why.findings = unencodable(batch[index])
		}
		if len(why.findings) > 0 {
			if o.recorder == nil && !isDryRun(tx) {
				abort(ctx, tx)
			}
			return nil, &BatchError{index, newRefused(batch[index], why)}
		}
	}

	ids := make([]string, len(events))
	if o.recorder != nil {
		for index, arguments := range batch {
			ids[index] = o.recorder.record(arguments)
		}
		return ids, nil
	}
	if isDryRun(tx) {
		return ids, nil
	}

	warnOfHookWithoutWrite(ctx, tx)
	joined, err := run(ctx, tx, appendBatch, encode(batch))
	if SQLState(err) == "CS001" {
		if match := rejectedIndex.FindStringSubmatch(err.Error()); match != nil {
			index, _ := strconv.Atoi(match[1])
			return nil, &BatchError{index, newRefused(batch[index], serverRejection(err))}
		}
	}
	if err != nil || joined == "" {
		return nil, err
	}
	return strings.Split(joined, ","), nil
}

// unencodable finds text that encoding/json would alter, or that PostgreSQL cannot store.
func unencodable(arguments pgx.NamedArgs) (findings []string) {
	for name, value := range arguments {
		if text, ok := value.(string); ok && (!utf8.ValidString(text) || strings.Contains(text, "\x00")) {
			findings = append(findings, name+": must be valid UTF-8 without NUL characters")
		}
	}
	return findings
}

func encode(batch []pgx.NamedArgs) string {
	for _, arguments := range batch {
		if instant, ok := arguments["occurred_at"].(time.Time); ok {
			arguments["occurred_at"] = "infinity" // for other years, which PostgreSQL then rejects by name
			if instant = instant.UTC(); instant.Year() >= 1 && instant.Year() <= 9999 {
				arguments["occurred_at"] = instant.Truncate(time.Microsecond).Format(time.RFC3339Nano)
			}
		}
	}
	text, _ := json.Marshal(batch) // strings and integers cannot fail, and PostgreSQL rejects an empty batch text
	return string(text)
}
