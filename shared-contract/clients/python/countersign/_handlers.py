"""Chooses an event's handler by its contract and version, and parses the payload for it."""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from typing import Any, NamedTuple

from ._event import Event, MalformedEvent
from ._event_type import EventType
from ._marks import OutsideHandler, marks_of
from ._models import Mismatch, parse_payload

type Handler[Connection] = Callable[[Connection, Event[Any]], object] | OutsideHandler[Event[Any], object]
type AsyncHandler[Connection] = (
    Callable[[Connection, Event[Any]], Awaitable[object]] | OutsideHandler[Event[Any], Awaitable[object]])

# A mapping's key type is invariant, so `EventType | str` would reject a dict that has only one of them.
type Handlers[Connection] = Mapping[Any, Handler[Connection]]
"""Handlers by `EventType`, or by a contract's name for its other versions, whose payloads stay parsed JSON."""

type AsyncHandlers[Connection] = Mapping[Any, AsyncHandler[Connection]]
"""`Handlers` for `Inbox.handle_async`."""


class InvalidPayload(MalformedEvent):
    """The payload does not fit the model of its event type."""


class MissingHandler(Exception):
    """No handler takes the event's contract or version. Retry the event, because a deploy can add the handler."""


class _Route(NamedTuple):
    handler: Callable[..., Any]
    model: type | None = None


class HandlerSet:
    """A checked mapping of handlers, or one handler for every event."""

    def __init__(self, handlers: object) -> None:
        # By contract and version. A contract name has neither a version nor a model.
        self._routes: dict[tuple[str, int | None], _Route] = {}
        self._single: _Route | None = None

        if isinstance(handlers, Mapping):
            if not handlers:
                raise TypeError("the mapping of handlers is empty; add a handler for each event type")
            for key, handler in handlers.items():
                self._add(key, handler)
        elif callable(handlers):
            self._single = _Route(handlers)
        else:
            raise TypeError("expected a handler, or a mapping from event types and contract names to handlers")

        self.contracts = frozenset(contract for contract, _ in self._routes)

    @property
    def has_outside(self) -> bool:
        return any(marks_of(route.handler).is_outside for route in (self._single, *self._routes.values()) if route)

    def ignores(self, event: Event) -> bool:
        """A topic also has other consumers' contracts, whereas a subscription delivers only those that it lists."""
        is_unknown = bool(event.contract) and not self._single and event.contract not in self.contracts
        return event.is_from_kafka and is_unknown

    def is_outside(self, event: Event) -> bool:
        route = self._route(event)
        return route is not None and marks_of(route.handler).is_outside

    def call(self, event: Event, *connection: object) -> Any:
        """Calls the event's handler, with any connection. Raises `MissingHandler` or `InvalidPayload`."""
        if route := self._route(event):
            handler, model = route
            return handler(*connection, event if model is None or event.payload is None else _typed(event, model))

        if not event.contract:
            raise MissingHandler(f"event {event.id!r} names no contract; pass one handler instead of a mapping")
        if event.contract not in self.contracts:
            raise MissingHandler(
                f"no handler for the contract {event.contract}; add one, or remove the contract from the subscription")
        raise MissingHandler(f"no handler for version {event.version} of {event.contract}; deploy one")

    def _route(self, event: Event) -> _Route | None:
        contract = event.contract or ""
        return self._single or self._routes.get((contract, event.version)) or self._routes.get((contract, None))

    def _add(self, key: object, handler: object) -> None:
        if not isinstance(key, EventType | str):
            raise TypeError(f"a handler's key must be an EventType or a contract name, not {key!r}")

        contract, version, model = (key, None, None) if isinstance(key, str) else (key.contract, key.version, key.model)
        if not callable(handler):
            raise TypeError(f"the handler of {contract} is not callable; pass the function without calling it")
        if (contract, version) in self._routes:
            raise TypeError(f"there are two handlers for version {version} of {contract}; remove one")
        self._routes[contract, version] = _Route(handler, model)


def _typed(event: Event, model: type) -> Event:
    try:
        return replace(event, payload=parse_payload(model, event.payload, event.content))
    except Mismatch as mismatch:
        findings = str(mismatch)

    # Outside the `except` block, the error has no context, which may hold the payload.
    raise InvalidPayload(
        f"event {event.id!r} of {event.contract} v{event.version} does not fit {model.__name__}: {findings};"
        " correct the model or the producer, and retry the event")
