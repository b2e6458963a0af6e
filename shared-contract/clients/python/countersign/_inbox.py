"""Deduplicates received events in the consumer's own transaction."""

import asyncio
import re
import threading
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager, suppress
from dataclasses import replace
from datetime import timedelta
from functools import partial
from typing import Any

from ._contracts import read_value, read_value_async
from ._event import Event, InboxError, MalformedEvent
from ._guard import pin_session, run_guarded, run_guarded_async
from ._handler_check import Contracts, HandlerCheck
from ._handlers import AsyncHandler, AsyncHandlers, Handler, Handlers
from ._invocation import Invoker
from ._record_metadata import HttpHeaders
from ._transactions import AsyncHandle, Handle, constraint, detail, run, run_async, sqlstate, to_boolean
from ._webhook import WebhookResponse, failure_response, refusal, success_response
from ._worker import Worker

_RECEIVE = (
    "SELECT countersign.receive_in_transaction(%s::text, %s::text, %s::bytea, %s::text, %s::timestamptz, %s::interval)")


class IdentityCollision(InboxError):
    """The event id was already received with different content."""


class TooOld(InboxError):
    """The event is older than the inbox's retention, so it may already have been applied."""


class _Undo(Exception):
    """Rolls back the receipt of a new event, whose handler has yet to run outside a transaction."""


class Inbox:
    """The events that one consumer has applied. It is thread-safe, and purges receipts older than `retention`."""

    def __init__(self, consumer: str, *, retention: timedelta = timedelta(days=60)) -> None:
        self._consumer = consumer
        self._retention = retention

    def check_handlers[H: Handle](
        self, connection: H, handler: Handler[H] | Handlers[H], contracts: Contracts | None = None,
    ) -> None:
        """Raises `HandlerMismatch` if a handler's contract is unknown, or if its model would read wrong values.

        Call it once at startup, with the handlers of `handle`. The known contracts are the published ones and those in
        `contracts`, which is an `Outbox` or a directory. Without any, it checks only the models.
        """
        check = HandlerCheck(handler, contracts)
        check.read_published(partial(read_value, connection))
        check.finish(requires_contracts=True)

    async def check_handlers_async[H: AsyncHandle](
        self, connection: H, handler: AsyncHandler[H] | AsyncHandlers[H], contracts: Contracts | None = None,
    ) -> None:
        """`check_handlers` on the connections of `handle_async`."""
        check = HandlerCheck(handler, contracts)
        await check.read_published_async(partial(read_value_async, connection))
        check.finish(requires_contracts=True)

    def handle[H: Handle](self, connection: H, event: Event, handler: Handler[H] | Handlers[H]) -> bool:
        """Begins a transaction, records the event, calls the handler unless it is a duplicate, and commits.

        `handler` is one function for every event, or a mapping from event types and contract names to functions. One
        that is marked with `outside_transaction` runs first, unless the event is a duplicate, and the record follows.

        Acknowledge the event only after this returns: True if it was applied now, and False for a duplicate or for a
        Kafka record whose contract is not in the mapping. Raises the handler's own error, an `InboxError`,
        `MissingHandler`, `AlreadyInTransaction`, `TransactionEnded`, `TransactionAborted` or `WriteOutsideTransaction`.
        """
        return self._handle(connection, event, Invoker(self._consumer, handler))

    async def handle_async[H: AsyncHandle](
        self, connection: H, event: Event, handler: AsyncHandler[H] | AsyncHandlers[H],
    ) -> bool:
        """`handle` on a SQLAlchemy `AsyncSession` or `AsyncConnection`, or an asyncpg or psycopg 3 connection."""
        return await self._handle_async(connection, event, Invoker(self._consumer, handler))

    def handle_webhook[H: Handle](
        self, secret: str, headers: HttpHeaders, body: bytes | str, connection: H, handler: Handler[H] | Handlers[H],
    ) -> WebhookResponse:
        """Verifies a subscription's request, calls `handle`, and returns the status and the text to respond with.

        The status is 200 for an applied event or a duplicate, 401 for a wrong signature, 422 for a permanent failure,
        503 for `RetryLater`, and 500 for any other error, which it logs. It raises `ValueError` for a malformed secret,
        and `TypeError` for invalid handlers or a body that is already parsed.
        """
        invoker, event = Invoker(self._consumer, handler), None
        if response := refusal(self._consumer, secret, headers, body):
            return response

        try:
            event = Event.from_webhook(body, headers)
            return success_response(self._handle(connection, event, invoker))
        except Exception as error:  # noqa: BLE001
            return failure_response(self._consumer, event, error)

    async def handle_webhook_async[H: AsyncHandle](
        self, secret: str, headers: HttpHeaders, body: bytes | str, connection: H,
        handler: AsyncHandler[H] | AsyncHandlers[H],
    ) -> WebhookResponse:
        """`handle_webhook` on the connections of `handle_async`."""
        invoker, event = Invoker(self._consumer, handler), None
        if response := refusal(self._consumer, secret, headers, body):
            return response

        try:
            event = Event.from_webhook(body, headers)
            return success_response(await self._handle_async(connection, event, invoker))
        except Exception as error:  # noqa: BLE001
            return failure_response(self._consumer, event, error)

    def run[H: Handle](
        self, connect: Callable[[], AbstractContextManager[H]], handler: Handler[H] | Handlers[H], *,
        concurrency: int = 8, stop: threading.Event | None = None, stop_timeout: timedelta | float = 25,
    ) -> None:
        """Runs a worker for the subscription that has this inbox's name, with up to `concurrency` handlers in threads.

        `connect` lends a connection to the database of `countersign serve`, as `pool.connection`, `engine.connect` and
        a `sessionmaker` do. The connection and `handler` are as for `handle`.

        Once `stop` is set, it waits up to `stop_timeout` (a `timedelta` or seconds) for the running handlers. It then
        ends their transactions, gives their events back, and returns within four more seconds.

        It logs database errors and tries again, but raises if its user lacks the role, or if the database lacks the
        schema for a minute. It first checks the models as `check_handlers` does, but accepts an unpublished contract.
        """
        Worker(
            self._consumer, connect, handler, concurrency=concurrency, stop=stop or threading.Event(),
            stop_timeout=stop_timeout, is_async=False,
        ).run()

    async def run_async[H: AsyncHandle](
        self, connect: Callable[[], AbstractAsyncContextManager[H]], handler: AsyncHandler[H] | AsyncHandlers[H], *,
        concurrency: int = 8, stop: asyncio.Event | None = None, stop_timeout: timedelta | float = 25,
    ) -> None:
        """`run` on the connections of `handle_async`, with tasks, which a stop cancels after `stop_timeout`.

        Cancelling this call stops the worker in the same way.
        """
        await Worker(
            self._consumer, connect, handler, concurrency=concurrency, stop=stop or asyncio.Event(),
            stop_timeout=stop_timeout, is_async=True,
        ).run_async()

    def receive(self, connection: Handle, event: Event) -> bool:
        """Records the event in the transaction. Returns True if you must apply it, and False for a duplicate.

        Takes the same handles as `Outbox.append`. Raises an `InboxError`, after which the transaction cannot commit.
        Prefer `handle`, which also checks that the transaction commits.
        """
        return to_boolean(run(connection, lambda: self._statement(event), lambda error: _translate(error, event)))

    async def receive_async(self, connection: AsyncHandle, event: Event) -> bool:
        """`receive` on the handles of `Outbox.append_async`."""
        return to_boolean(
            await run_async(connection, lambda: self._statement(event), lambda error: _translate(error, event)))

    def _handle(self, connection: Any, event: Event, invoker: Invoker) -> bool:
        if invoker.handlers.ignores(event):
            return False
        connection = pin_session(connection)

        def apply() -> bool:
            if is_new := self.receive(connection, event):
                if invoker.handlers.is_outside(event):
                    raise _Undo
                invoker.inside(connection, event)
            return is_new

        with suppress(_Undo):
            return run_guarded(connection, apply)

        invoker.outside(event)
        run_guarded(connection, lambda: self.receive(connection, _never_too_old(event)))
        return True

    async def _handle_async(self, connection: Any, event: Event, invoker: Invoker) -> bool:
        if invoker.handlers.ignores(event):
            return False
        connection = pin_session(connection)

        async def apply() -> bool:
            if is_new := await self.receive_async(connection, event):
                if invoker.handlers.is_outside(event):
                    raise _Undo
                await invoker.inside_async(connection, event)
            return is_new

        with suppress(_Undo):
            return await run_guarded_async(connection, apply)

        await invoker.outside_async(event)
        await run_guarded_async(connection, lambda: self.receive_async(connection, _never_too_old(event)))
        return True

    def _statement(self, event: Event) -> tuple[str, list[Any]]:
        if re.search(r"[\0\ud800-\udfff]", event.id + (event.tenant_id or "")):
            raise MalformedEvent("the event id or tenant id contains a NUL character or an unpaired surrogate")
        return (
            _RECEIVE,
            [self._consumer, event.id, event.content, event.tenant_id, event.written_at, self._retention],
        )


def _never_too_old(event: Event) -> Event:
    """The event of a handler that has already run, which must get its receipt despite a purge in the meantime."""
    return replace(event, written_at=None)


def _translate(error: BaseException, event: Event) -> Exception | None:
    match sqlstate(error):
        case "CS001":
            # A wrong consumer name or retention fails every event, so it must not look like a poison message.
            is_malformed = constraint(error) == "event_identity"
            return (MalformedEvent if is_malformed else ValueError)(f"cannot record the event: {detail(error)}")

        case "CS020":
            return IdentityCollision(
                f"event {event.id!r} was already received with different content: check its producer")
        case "CS021":
            return TooOld(
                f"event {event.id!r} is older than the inbox's retention and may already have been applied;"
                " to apply it anyway, set written_at to None")
    return None
