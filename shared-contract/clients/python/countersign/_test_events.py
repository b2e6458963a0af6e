"""Runs the events that a test has appended through its handlers, without `countersign serve`."""

import json
from typing import Any

from ._contracts import read_value, read_value_async
from ._event import Event
from ._handlers import AsyncHandler, AsyncHandlers, Handler, Handlers, HandlerSet
from ._inbox import Inbox
from ._request import parse_content
from ._transactions import AsyncHandle, Handle

_NEXT = (
    "SELECT (SELECT json_build_array(headers, encode(body, 'base64'))::text"
    " FROM countersign.next_test_event(%s::text, %s::text[], %s::boolean))")


class TooManyEvents(RuntimeError):
    """Events remain after `limit`, probably because handlers append to each other for ever."""

    def __init__(self, limit: int) -> None:
        super().__init__(
            f"events remain after the limit of {limit}: look for handlers that append for ever, or raise `limit`")


def run_handlers[H: Handle](
    connection: H, inbox: Inbox, handlers: Handler[H] | Handlers[H], scheduled: bool = False, limit: int = 1000,
) -> list[Event]:
    """Applies the outbox's events of the handlers' contracts in order, and then those that the handlers append.

    It returns the events that it applied, skips those that `inbox` already has, and lets a handler's error through.
    With `scheduled`, it continues with the events that are not due yet, in the order of their times.

    The connection is as for `Inbox.handle`, and `prepare_database` must have marked its database.
    """
    parameters = _parameters(inbox, handlers, scheduled)
    applied: list[Event] = []
    for count in range(limit + 1):
        if (row := read_value(connection, _NEXT, parameters)) is None:
            return applied
        if count < limit and inbox.handle(connection, event := parse_content(*json.loads(row)), handlers):
            applied.append(event)
    raise TooManyEvents(limit)


async def run_handlers_async[H: AsyncHandle](
    connection: H, inbox: Inbox, handlers: AsyncHandler[H] | AsyncHandlers[H], scheduled: bool = False,
    limit: int = 1000,
) -> list[Event]:
    """`run_handlers` on the connections of `Inbox.handle_async`."""
    parameters = _parameters(inbox, handlers, scheduled)
    applied: list[Event] = []
    for count in range(limit + 1):
        if (row := await read_value_async(connection, _NEXT, parameters)) is None:
            return applied
        if count < limit and await inbox.handle_async(connection, event := parse_content(*json.loads(row)), handlers):
            applied.append(event)
    raise TooManyEvents(limit)


def _parameters(inbox: Inbox, handlers: object, scheduled: bool) -> list[Any]:
    return [inbox._consumer, sorted(HandlerSet(handlers).contracts) or ["*"], scheduled]
