// Package countersign appends events to the outbox, in the transaction that you already have.
//
// If an event is rejected, the transaction cannot commit, even if the caller ignores the error.
package countersign

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
)

const (
	appendEvent = `SELECT countersign.append($1, $2, $3::text, $4::bigint, $5::integer, $6::integer, $7,
		$8::timestamptz, $9, $10, $11, $12, $13, $14)`
	// Its only answer is an error, which leaves the transaction nothing but to roll back.
	refuseEvent = "SELECT countersign.refuse($1)"
	ending      = ".schema.json"
)

var versioned = regexp.MustCompile(`^(.+)\.v(\d{1,9})$`)

// Unsequenced, given as an event's sequence, leaves the order to the outbox.
const Unsequenced int64 = math.MinInt64

// Refused is the error for an event that failed validation.
type Refused struct {
	Contract string
	// Each offending field and rule, without payload values.
	Findings []string
	// After a common mistake, the cause and the remedy.
	Hint string
}

// rejection is why an event is invalid. It is valid if there are no findings.
type rejection struct {
	findings []string
	hint     string
}

func serverRejection(err error) rejection {
	hint, _ := errorField(err, 'H', "Hint")
	return rejection{strings.Split(detail(err), "\n"), hint}
}

func newRefused(event pgx.NamedArgs, why rejection) *Refused {
	return &Refused{Contract: fmt.Sprint(event["contract"]), Findings: why.findings, Hint: why.hint}
}

// Error returns the contract and the findings.
func (r *Refused) Error() string {
	return r.Contract + " is refused: " + strings.Join(r.Findings, "; ")
}

// Format prints the error with its hint. Programs compare the text of a field that has none, so only %+v adds
// general advice to that.
func (r *Refused) Format(state fmt.State, verb rune) {
	text, hint := r.Error(), r.Hint
	namesField := func(finding string) bool { return strings.HasPrefix(finding, "payload/") }
	if hint == "" && state.Flag('+') && slices.ContainsFunc(r.Findings, namesField) {
		hint = otherRuleHint
	}
	if hint != "" {
		text += " (hint: " + strings.ReplaceAll(hint, "\n", "; ") + ")"
	}
	fmt.Fprintf(state, fmt.FormatString(state, verb), text)
}

// Outbox appends events for the contracts in a directory. Create one at startup; it is safe for concurrent use.
type Outbox struct {
	schemas  map[string]*schema
	recorder *RecordingOutbox // takes the place of the database if set
	// By contract; 1 for a contract that is absent.
	defaultVersions map[string]int
	injectTrace     func(context.Context, map[string]string)
}

// Load reads the contracts of a folder: os.DirFS("messaging/contracts"), or one that is embedded. If the folder has
// no contracts, as the root of an embed.FS has not, it reads the one folder below it that has.
func Load(contracts fs.FS) (*Outbox, error) {
	outbox := &Outbox{schemas: map[string]*schema{}}
	contracts, err := contractsDirectory(contracts)
	if err != nil {
		return outbox, err
	}

	files, err := fs.ReadDir(contracts, ".")
	if errors.Is(err, fs.ErrNotExist) {
		slog.Warn("countersign: " + missingDirectoryHint) // os.IsNotExist would not recognize a wrapped error.
	}

	for _, file := range files {
		if stem, found := strings.CutSuffix(file.Name(), ending); found {
			text, failed := fs.ReadFile(contracts, file.Name())
			if failed == nil {
				outbox.schemas[stem], failed = compile(text)
			}
			if failed != nil {
				err = errors.Join(err, fmt.Errorf("%s: %w", file.Name(), failed))
			}
		}
	}
	return outbox, err
}

// WithNewestVersion returns an outbox in which an append without [Version] uses its contract's highest loaded version.
func (o *Outbox) WithNewestVersion() *Outbox {
	newest := *o
	newest.defaultVersions = map[string]int{}
	for stem := range o.schemas {
		if match := versioned.FindStringSubmatch(stem); match != nil {
			version, _ := strconv.Atoi(match[2])
			newest.defaultVersions[match[1]] = max(version, newest.defaultVersions[match[1]])
		}
	}
	return &newest
}

// WithTraceContext returns an outbox that calls inject, with the append's context, for each event without a
// [Traceparent]. The function sets the headers "traceparent" and "tracestate", as an OpenTelemetry propagator does.
func (o *Outbox) WithTraceContext(inject func(ctx context.Context, headers map[string]string)) *Outbox {
	traced := *o
	traced.injectTrace = inject
	return &traced
}

// Option sets optional event metadata.
type Option func(pgx.NamedArgs)

// Version sets the contract version. It defaults to 1; see also [Outbox.WithNewestVersion].
func Version(version int) Option { return say("version", version) }

// EventIndex orders events that share a sequence. It defaults to 0.
func EventIndex(index int) Option { return say("event_index", index) }

// EventID sets the event ID. By default one is generated.
func EventID(id string) Option { return say("event_id", id) }

// OccurredAt sets the event time. It defaults to now.
func OccurredAt(instant time.Time) Option { return say("occurred_at", instant) }

// CorrelationID groups the events of one workflow. It defaults to the event ID.
func CorrelationID(id string) Option { return say("correlation_id", requestID(id)) }

// CausationID identifies the event or command that caused this event.
func CausationID(id string) Option { return say("causation_id", requestID(id)) }

// requestID replaces the bytes that PostgreSQL cannot receive. The database then normalizes or rejects the ID.
func requestID(id string) string {
	return strings.ReplaceAll(strings.ToValidUTF8(id, "\uFFFD"), "\x00", "\uFFFD")
}

// Traceparent sets the W3C Trace Context traceparent. An invalid one is dropped.
func Traceparent(parent string) Option { return traceHeader("traceparent", parent) }

// Tracestate sets the W3C Trace Context tracestate. A long one is truncated.
func Tracestate(state string) Option { return traceHeader("tracestate", state) }

// traceHeader empties a header that PostgreSQL might not accept as text. The database drops it, and normalizes the others.
func traceHeader(name, value string) Option {
	if strings.ContainsFunc(value, func(r rune) bool { return r != '\t' && (r < ' ' || r > '~') }) {
		value = ""
	}
	return say(name, value)
}

// TenantID sets the event's tenant.
func TenantID(id string) Option { return say("tenant_id", id) }

func say(name string, value any) Option { return func(said pgx.NamedArgs) { said[name] = value } }

// Append appends an event in the transaction and returns its id.
//
// The sequence is the aggregate's version. The aggregate's other writers wait until this transaction
// ends. The payload is written by encoding/json; a json.RawMessage is taken as it is. A value
// that would be written without its data or its marshaler is rejected.
//
// The error is a *Refused, or the database's: a *pgconn.PgError with the code CS002 while appends are frozen,
// and 23505 when the event, or one with its sequence and index, exists already.
func (o *Outbox) Append(
	ctx context.Context, tx pgx.Tx, contract, aggregateID string, sequence int64, payload any, options ...Option,
) (string, error) {
	return o.append(ctx, pgxTransaction{tx}, contract, aggregateID, sequence, payload, options)
}

// AppendSQL is [Outbox.Append] for database/sql, and so for GORM and sqlc. Database errors are the driver's; see
// [SQLState]. It returns [ErrNoTransaction] for a pool or a bare connection.
func (o *Outbox) AppendSQL(
	ctx context.Context, tx SQLTx, contract, aggregateID string, sequence int64, payload any, options ...Option,
) (string, error) {
	return o.append(ctx, sqlTransaction{tx}, contract, aggregateID, sequence, payload, options)
}

func (o *Outbox) append(
	ctx context.Context, tx transaction, contract, aggregateID string, sequence int64, payload any, options []Option,
) (string, error) {
	event := o.arguments(ctx, NewEvent(contract, aggregateID, sequence, payload, options...))
	why := o.judge(event, payload)
	deliverAt, isScheduled := event["deliver_at"].(time.Time)
	if isScheduled && (deliverAt.IsZero() || event["event_index"] != 0) {
		why.findings = append(why.findings, "deliver_at, event_index: a scheduled event needs a time, and takes no index")
	}

	key, hasKey := event["key"]
	if hasKey && event["event_id"] != nil {
		why.findings = append(why.findings, "event_id: not allowed for an event with a key")
	}

	switch {
	case len(why.findings) > 0 && (o.recorder != nil || isDryRun(tx)):
		return "", newRefused(event, why)
	case o.recorder != nil:
		return o.recorder.record(event), nil
	case isDryRun(tx):
		return "", nil
	}

	warnOfHookWithoutWrite(ctx, tx)
	query, arguments := refuseEvent, []any{strings.Join(why.findings, "\n")}
	if len(why.findings) == 0 {
		query, arguments = appendEvent, []any{
			event["contract"], event["aggregate_id"], event["payload"], event["sequence"], event["event_index"],
			event["version"], event["event_id"], event["occurred_at"], event["correlation_id"], event["causation_id"],
			event["traceparent"], event["tracestate"], event["tenant_id"], event["schema_sha256"],
		}
		if isScheduled {
			query, arguments = scheduleEvent, slices.Concat([]any{deliverAt}, arguments[:3], arguments[5:])
		}
		if hasKey {
			query, arguments = scheduleByKey, slices.Concat([]any{key}, arguments[:5], arguments[6:])
		}
	}

	id, err := run(ctx, tx, query, arguments...)
	if SQLState(err) == "CS001" {
		if len(why.findings) == 0 {
			why = serverRejection(err)
		}
		return "", newRefused(event, why)
	}
	return id, err
}

// arguments returns an event's SQL arguments by name, except those that judge adds.
func (o *Outbox) arguments(ctx context.Context, event OutgoingEvent) pgx.NamedArgs {
	arguments := pgx.NamedArgs{
		"contract": event.contract, "aggregate_id": event.aggregateID, "sequence": event.sequence, "event_index": 0,
		"version": cmp.Or(o.defaultVersions[event.contract], 1),
	}
	if event.sequence == Unsequenced {
		arguments["sequence"] = nil
	}

	for _, option := range event.options {
		option(arguments)
	}

	o.addTraceContext(ctx, arguments)
	return arguments
}

// judge writes the payload, once, and holds it against the schema.
func (o *Outbox) judge(event pgx.NamedArgs, payload any) rejection {
	if finding, ok := event[versionConflict].(string); ok {
		return rejection{findings: []string{finding}}
	}

	contract := fmt.Sprint(event["contract"])
	stem := fmt.Sprintf("%s.v%d", contract, event["version"])
	schema, known := o.schemas[stem]
	if !known {
		finding := "contract, version: " + stem + ending + " is not in the contracts directory"
		return rejection{[]string{finding}, o.unknownContractHint(contract)}
	}

	text, written := payload.(json.RawMessage)
	if !written {
		pointer := addressable(payload)
		marshaled, hasInvalidUTF8, err := marshal(pointer)
		if err != nil {
			// The error itself may quote what could not be written.
			return rejection{[]string{fmt.Sprintf("payload: cannot marshal %T as JSON (%T)", payload, err)}, notJSONHint}
		}
		if lost := findLoss(pointer); lost != nil {
			return rejection{findings: []string{"payload" + schema.pointer(lost.path) + ": " + lost.problem}}
		}
		if hasInvalidUTF8 {
			return rejection{findings: []string{"payload: contains invalid UTF-8; check for a string truncated mid-character"}}
		}
		text = marshaled
	}

	event["payload"], event["schema_sha256"] = string(text), schema.sha256
	findings := schema.check(text)
	if len(findings) == 0 {
		return rejection{}
	}

	hint := o.payloadHint(contract, event["version"].(int), findings, text)
	switch payload.(type) {
	case string, []byte:
		hint += "; pass JSON text as a json.RawMessage"
	}
	return rejection{findings, strings.TrimPrefix(hint, "; ")}
}
