package countersign

import (
	"context"
	"reflect"
	"slices"
)

var (
	// ErrInvalidPayload means that the payload does not fit its event type. It also matches [ErrMalformedEvent].
	ErrInvalidPayload = ownErrorf("%w: its payload is invalid", ErrMalformedEvent)
	// ErrMissingHandler means that no handler takes the event's contract or version. Retry the event, because a deploy
	// can add the handler.
	ErrMissingHandler = ownErrorf("no handler")
	// ErrInvalidHandlers means that a set of handlers is empty, or has an incomplete or a duplicate entry.
	ErrInvalidHandlers = ownErrorf("invalid set of handlers")
)

// anyVersion is the version of a route for a contract name.
const anyVersion = 0

// TypedEvent is a received event with its payload decoded. Event.Payload still has the JSON.
type TypedEvent[Payload any] struct {
	Event
	// The zero value for a tombstone record.
	Payload Payload
}

// Handlers is a set of handlers for [Inbox.Dispatch] and its variants. Tx is the type of their transaction.
type Handlers[Tx any] []Route[Tx]

// Route is a handler and the events that it takes. Create it with [On], [OnContract] or their variants for
// handlers outside a transaction.
type Route[Tx any] struct {
	contract string
	version  int
	handle   func(context.Context, Tx, Event) error
	// Nil if the start-up check has no model to check.
	model      reflect.Type
	isExternal bool
	// If set, handle ignores its transaction.
	isOutside bool
}

// Unchecked returns a route whose model [Inbox.CheckHandlers] and [Inbox.Run] accept as it is.
func (r Route[Tx]) Unchecked() Route[Tx] {
	r.model = nil
	return r
}

// External returns a route for another team's contract, which [Inbox.CheckHandlers] need not find.
func (r Route[Tx]) External() Route[Tx] {
	r.isExternal = true
	return r
}

// On handles one version of a contract, with its payload decoded by encoding/json. An integer also reads 3.0 and 1e3,
// and an `any` gets a json.Number in place of a float64 that would be rounded.
func On[Tx, Payload any](eventType EventType[Payload], handler func(context.Context, Tx, TypedEvent[Payload]) error) Route[Tx] {
	route := Route[Tx]{contract: eventType.Contract, version: eventType.version(), model: reflect.TypeFor[Payload]()}
	if handler != nil {
		route.handle = func(ctx context.Context, tx Tx, event Event) error {
			typed, err := decode[Payload](event)
			if err != nil {
				return err
			}
			return handler(ctx, tx, typed)
		}
	}
	return route
}

// OnContract handles the versions of a contract that have no handler of their own.
func OnContract[Tx any](contract string, handler func(context.Context, Tx, Event) error) Route[Tx] {
	return Route[Tx]{contract: contract, version: anyVersion, handle: handler}
}

// OnOutsideTransaction is [On] for a handler that runs without a transaction or a connection. Name the Tx of its set.
//
// The event is recorded as applied after the handler returns, so the handler runs at least once. Pass the event's ID as
// the idempotency key to the service that it calls.
func OnOutsideTransaction[Tx, Payload any](eventType EventType[Payload], handler func(context.Context, TypedEvent[Payload]) error) Route[Tx] {
	route := On(eventType, withoutTransaction[Tx](handler))
	route.isOutside = true
	return route
}

// OnContractOutsideTransaction is [OnContract] for a handler like that of [OnOutsideTransaction].
func OnContractOutsideTransaction[Tx any](contract string, handler func(context.Context, Event) error) Route[Tx] {
	route := OnContract(contract, withoutTransaction[Tx](handler))
	route.isOutside = true
	return route
}

func withoutTransaction[Tx, E any](handler func(context.Context, E) error) func(context.Context, Tx, E) error {
	if handler == nil {
		return nil
	}
	return func(ctx context.Context, _ Tx, event E) error { return handler(ctx, event) }
}

func (h Handlers[Tx]) check() error {
	if len(h) == 0 {
		return ownErrorf("%w: it is empty; add a handler for each event type", ErrInvalidHandlers)
	}

	for index, route := range h {
		if route.contract == "" || route.version < 0 || route.handle == nil {
			return ownErrorf("%w: entry %d needs a contract name, a positive version and a function", ErrInvalidHandlers, index)
		}
		if first := h.index(route.contract, route.version); first != index {
			return ownErrorf("%w: entries %d and %d take the same events of %s; remove one", ErrInvalidHandlers, first, index, route.contract)
		}
	}
	return nil
}

// ignores reports whether the event is for another consumer. A topic has such events, whereas a subscription delivers
// only the contracts that it lists.
func (h Handlers[Tx]) ignores(event Event) bool {
	return event.IsFromKafka && event.Contract != "" && !h.hasContract(event.Contract)
}

// route returns the event's route, or the zero value.
func (h Handlers[Tx]) route(event Event) Route[Tx] {
	for _, version := range []int{event.Version, anyVersion} {
		if index := h.index(event.Contract, version); index >= 0 {
			return h[index]
		}
	}
	return Route[Tx]{}
}

func (h Handlers[Tx]) isOutside(event Event) bool { return h.route(event).isOutside }

func (h Handlers[Tx]) hasOutside() bool {
	return slices.ContainsFunc(h, func(route Route[Tx]) bool { return route.isOutside })
}

// apply calls the event's handler.
func (h Handlers[Tx]) apply(ctx context.Context, tx Tx, event Event) error {
	if route := h.route(event); route.handle != nil {
		return route.handle(ctx, tx, event)
	}

	switch {
	case event.Contract == "":
		return ownErrorf("%w: event %q names no contract; call Handle with one handler instead", ErrMissingHandler, event.ID)
	case h.hasContract(event.Contract):
		return ownErrorf("%w for version %d of %s; deploy one", ErrMissingHandler, event.Version, event.Contract)
	}
	return ownErrorf("%w for the contract %s; add one, or remove the contract from the subscription", ErrMissingHandler, event.Contract)
}

// contracts returns the names that have a handler, each once.
func (h Handlers[Tx]) contracts() []string {
	var names []string
	for _, route := range h {
		names = append(names, route.contract)
	}

	slices.Sort(names)
	return slices.Compact(names)
}

func (h Handlers[Tx]) index(contract string, version int) int {
	return slices.IndexFunc(h, func(route Route[Tx]) bool { return route.contract == contract && route.version == version })
}

func (h Handlers[Tx]) hasContract(contract string) bool {
	return slices.ContainsFunc(h, func(route Route[Tx]) bool { return route.contract == contract })
}
