package countersign

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
)

// A schema with only receipts lacks the function. The cast is for drivers that return other types as bytes.
const canListSchemas = "SELECT (to_regprocedure('countersign.published_schemas(json)') IS NOT NULL)::text"

// HandlerMismatch is the error for handlers that would skip events, or get values other than the payload's.
type HandlerMismatch struct {
	// Each names a contract, the cause, the remedy and the opt-out.
	Findings []string
}

func (m *HandlerMismatch) Error() string {
	return "the handlers do not match their contracts:\n" + strings.Join(m.Findings, "\n")
}

// CheckHandlers returns a *HandlerMismatch if a handler's contract is unknown, or if its model has a field that no payload
// would fill. Call it once before you [Inbox.Dispatch] events. It changes nothing.
//
// The known contracts are those that are published in the database, and those of contracts, which may be nil. Without
// any, it checks only that encoding/json can read the models. If the database fails, it logs a warning and checks the rest.
func (i Inbox) CheckHandlers[Tx any](ctx context.Context, db RowQuerier, handlers Handlers[Tx], contracts *Outbox) error {
	return handlers.checkAtStartUp(ctx, contracts, func(ctx context.Context, statement string) (value string, err error) {
		err = db.QueryRow(ctx, statement, pgx.QueryExecModeExec).Scan(&value)
		return value, err
	})
}

// CheckHandlersSQL is [Inbox.CheckHandlers] for a *sql.DB or a *sql.Conn.
func (i Inbox) CheckHandlersSQL[Tx any](ctx context.Context, db SQLTx, handlers Handlers[Tx], contracts *Outbox) error {
	return handlers.checkAtStartUp(ctx, contracts, func(ctx context.Context, statement string) (string, error) {
		return sqlTransaction{db}.value(ctx, statement)
	})
}

// valueQuery returns the single value of a statement.
type valueQuery func(ctx context.Context, statement string) (string, error)

// schemas has contracts' JSON Schemas by names such as shop.order.placed.v1. A schema is nil if it was not asked for.
type schemas map[string]any

func (h Handlers[Tx]) checkAtStartUp(ctx context.Context, contracts *Outbox, query valueQuery) error {
	if err := h.check(); err != nil {
		return err
	}

	known := schemas{}
	published, err := publishedSchemas(ctx, query, h.contracts())
	maps.Copy(known, published)
	if contracts != nil {
		for name, schema := range contracts.schemas {
			known[name] = schema.document
		}
	}

	if err != nil {
		warnOfUnreadSchemas(ctx, err)
		return mismatch(h.modelFindings(known))
	}
	return mismatch(slices.Concat(h.nameFindings(known), h.modelFindings(known)))
}

// checkForWorker accepts an unknown contract, which a deploy may be about to publish. Any error but a *HandlerMismatch
// means that the database does not answer.
func (h Handlers[Tx]) checkForWorker(ctx context.Context, query valueQuery) error {
	published, err := publishedSchemas(ctx, query, h.contracts())
	if err != nil {
		if _, unavailable := query(ctx, canListSchemas); unavailable != nil {
			return unavailable
		}

		// The database may have come back just now.
		if published, err = publishedSchemas(ctx, query, h.contracts()); err != nil {
			warnOfUnreadSchemas(ctx, err)
		}
	}
	return mismatch(h.modelFindings(published))
}

func publishedSchemas(ctx context.Context, query valueQuery, contracts []string) (published schemas, err error) {
	if isPresent, err := query(ctx, canListSchemas); isPresent != "true" {
		return nil, err
	}

	names, _ := json.Marshal(contracts) // strings cannot fail
	text, err := query(ctx, "SELECT countersign.published_schemas("+literal(string(names))+"::json)")
	if err == nil {
		err = json.Unmarshal([]byte(text), &published)
	}
	return published, err
}

func warnOfUnreadSchemas(ctx context.Context, err error) {
	slog.WarnContext(ctx, "countersign: cannot read the published contracts, so the handlers are not checked against them", "error", err)
}

func (h Handlers[Tx]) nameFindings(known schemas) (findings []string) {
	contracts := map[string]bool{}
	for name := range known {
		if match := versioned.FindStringSubmatch(name); match != nil {
			contracts[match[1]] = true
		}
	}

	for _, route := range h {
		if len(contracts) > 0 && !contracts[route.contract] && !route.isExternal {
			findings = append(findings, route.contract+": no such contract is published or given, so its handler may never run;"+
				" correct the name, or call External() on the route if the contract is another team's")
		}
	}

	slices.Sort(findings)
	return slices.Compact(findings)
}

func (h Handlers[Tx]) modelFindings(known schemas) (findings []string) {
	for _, route := range h {
		if route.model == nil {
			continue
		}

		name := fmt.Sprintf("%s.v%d", route.contract, route.version)
		for _, finding := range checkModel(route.model, known[name]) {
			findings = append(findings, name+", "+finding+". To keep the model, call Unchecked() on the route")
		}
	}
	return findings
}

func mismatch(findings []string) error {
	if len(findings) == 0 {
		return nil
	}
	return &HandlerMismatch{findings}
}
