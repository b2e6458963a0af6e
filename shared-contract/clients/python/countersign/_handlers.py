"""Chooses an event's handler by its contract and version, and parses the payload for it."""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from typing import Any

from ._event import Event, MalformedEvent
from ._event_type import EventType
from ._models import Mismatch, parse_payload

# A mapping's key type is invariant, so `EventType | str` would reject a dict that has only one of them.
type Handlers[Connection] = Mapping[Any, Callable[[Connection, Event[Any]], object]]
"""Handlers by `EventType`, or by a contract's name for its other versions, whose payloads stay parsed JSON."""

type AsyncHandlers[Connection] = Mapping[Any, Callable[[Connection, Event[Any]], Awaitable[object]]]
"""`Handlers` for `Inbox.handle_async`."""


class InvalidPayload(MalformedEvent):
    """The payload does not fit the model of its event type."""


class MissingHandler(Exception):
    """No handler takes the event's contract or version. Retry the event, because a deploy can add the handler."""


class HandlerSet[Connection, Result]:
    """A checked mapping of handlers, which is itself a handler."""

    def __init__(self, handlers: Mapping[Any, Callable[[Connection, Event], Result]]) -> None:
        if not handlers:
            raise TypeError("the mapping of handlers is empty; add a handler for each event type")

        # The model and the handler, by contract and version. A contract name has neither a version nor a model.
        self._routes: dict[tuple[str, int | None], tuple[type | None, Callable[[Connection, Event], Result]]] = {}
        for key, handler in handlers.items():
            if not isinstance(key, EventType | str):
                raise TypeError(f"a handler's key must be an EventType or a contract name, not {key!r}")

            contract, version, model = (key, None, None) if isinstance(key, str) else (
                key.contract, key.version, key.model)
            if not callable(handler):
                raise TypeError(f"the handler of {contract} is not callable; pass the function without calling it")
            if (contract, version) in self._routes:
                raise TypeError(f"there are two handlers for version {version} of {contract}; remove one")
            self._routes[contract, version] = model, handler

        self.contracts = frozenset(contract for contract, _ in self._routes)

    def ignores(self, event: Event) -> bool:
        """A topic also has other consumers' contracts, whereas a subscription delivers only those that it lists."""
        return event.is_from_kafka and bool(event.contract) and event.contract not in self.contracts

    def __call__(self, connection: Connection, event: Event) -> Result:
        """Calls the event's handler. Raises `MissingHandler` or `InvalidPayload`."""
        if not event.contract:
            raise MissingHandler(f"event {event.id!r} names no contract; pass one handler instead of a mapping")
        if event.contract not in self.contracts:
            raise MissingHandler(
                f"no handler for the contract {event.contract}; add one, or remove the contract from the subscription")

        route = self._routes.get((event.contract, event.version)) or self._routes.get((event.contract, None))
        if route is None:
            raise MissingHandler(f"no handler for version {event.version} of {event.contract}; deploy one")

        model, handler = route
        return handler(connection, event if model is None or event.payload is None else _typed(event, model))


def _typed(event: Event, model: type) -> Event:
    try:
        return replace(event, payload=parse_payload(model, event.payload, event.content))
    except Mismatch as mismatch:
        findings = str(mismatch)

    # Outside the `except` block, the error has no context, which may hold the payload.
    raise InvalidPayload(
        f"event {event.id!r} of {event.contract} v{event.version} does not fit {model.__name__}: {findings};"
        " correct the model or the producer, and retry the event")
