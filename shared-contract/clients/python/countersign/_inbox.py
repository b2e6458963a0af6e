"""Deduplicates received events in the consumer's own transaction."""

import asyncio
import re
import threading
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from datetime import timedelta
from functools import partial
from typing import Any

from ._contracts import read_value, read_value_async
from ._event import Event, InboxError, MalformedEvent
from ._fence import fenced
from ._guard import pin_session, run_guarded, run_guarded_async
from ._handler_check import Contracts, HandlerCheck
from ._handlers import AsyncHandlers, Handlers, HandlerSet
from ._returned_work import finish, finish_async
from ._side_writes import rejecting_side_writes, rejecting_side_writes_async
from ._transactions import AsyncHandle, Handle, detail, run, run_async, sqlstate, to_boolean
from ._worker import Worker

_RECEIVE = (
    "SELECT countersign.receive_in_transaction(%s::text, %s::text, %s::bytea, %s::text, %s::timestamptz, %s::interval)")


class IdentityCollision(InboxError):
    """The event id was already received with different content."""


class TooOld(InboxError):
    """The event is older than the inbox's retention, so it may already have been applied."""


class Inbox:
    """The events that one consumer has applied. It is thread-safe, and purges receipts older than `retention`."""

    def __init__(self, consumer: str, *, retention: timedelta = timedelta(days=60)) -> None:
        self._consumer = consumer
        self._retention = retention

    def check_handlers[H: Handle](
        self, connection: H, handler: Callable[[H, Event], object] | Handlers[H], contracts: Contracts | None = None,
    ) -> None:
        """Raises `HandlerMismatch` if a handler's contract is unknown, or if its model would read wrong values.

        Call it once at startup, with the handlers of `handle`. The known contracts are the published ones and those in
        `contracts`, which is an `Outbox` or a directory. Without any, it checks only the models.
        """
        check = HandlerCheck(handler, contracts)
        check.read_published(partial(read_value, connection))
        check.finish(requires_contracts=True)

    async def check_handlers_async[H: AsyncHandle](
        self, connection: H, handler: Callable[[H, Event], Awaitable[object]] | AsyncHandlers[H],
        contracts: Contracts | None = None,
    ) -> None:
        """`check_handlers` on the connections of `handle_async`."""
        check = HandlerCheck(handler, contracts)
        await check.read_published_async(partial(read_value_async, connection))
        check.finish(requires_contracts=True)

    def handle[H: Handle](
        self, connection: H, event: Event, handler: Callable[[H, Event], object] | Handlers[H],
    ) -> bool:
        """Begins a transaction, records the event, calls the handler unless it is a duplicate, and commits.

        `handler` is one function for every event, or a mapping from event types and contract names to functions.

        Acknowledge the event only after this returns: True if it was applied now, and False for a duplicate or for a
        Kafka record whose contract is not in the mapping. Raises the handler's own error, an `InboxError`,
        `MissingHandler`, `AlreadyInTransaction`, `TransactionEnded`, `TransactionAborted` or `WriteOutsideTransaction`.
        """
        if isinstance(handler, Mapping):
            handler = HandlerSet(handler)
            if handler.ignores(event):
                return False
        connection = pin_session(connection)

        def apply() -> bool:
            if is_new := self.receive(connection, event):
                with rejecting_side_writes(connection):
                    finish(connection, handler(connection, event))
            return is_new

        return run_guarded(connection, apply)

    async def handle_async[H: AsyncHandle](
        self, connection: H, event: Event,
        handler: Callable[[H, Event], Awaitable[object]] | AsyncHandlers[H],
    ) -> bool:
        """`handle` on a SQLAlchemy `AsyncSession` or `AsyncConnection`, or an asyncpg or psycopg 3 connection."""
        if isinstance(handler, Mapping):
            handler = HandlerSet(handler)
            if handler.ignores(event):
                return False
        connection = pin_session(connection)

        async def apply() -> bool:
            if is_new := await self.receive_async(connection, event):
                async with fenced(connection) as argument, rejecting_side_writes_async(connection):
                    await finish_async(argument, await handler(argument, event))
            return is_new

        return await run_guarded_async(connection, apply)

    def run[H: Handle](
        self, connect: Callable[[], AbstractContextManager[H]],
        handler: Callable[[H, Event], object] | Handlers[H], *,
        concurrency: int = 8, stop: threading.Event | None = None,
    ) -> None:
        """Runs a worker for the subscription that has this inbox's name, with up to `concurrency` handlers in threads.

        `connect` lends a connection to the database of `countersign serve`, as `pool.connection`, `engine.connect` and
        a `sessionmaker` do. The connection and `handler` are as for `handle`.

        It returns once `stop` is set and each running handler has ended or passed its deadline. It logs database errors
        and tries again, but raises if its user lacks the role, or if the database lacks the schema for a minute. It
        first checks the models as `check_handlers` does, but accepts a contract that is not yet published.
        """
        Worker(self._consumer, connect, handler, concurrency, is_async=False).run(stop or threading.Event())

    async def run_async[H: AsyncHandle](
        self, connect: Callable[[], AbstractAsyncContextManager[H]],
        handler: Callable[[H, Event], Awaitable[object]] | AsyncHandlers[H], *,
        concurrency: int = 8, stop: asyncio.Event | None = None,
    ) -> None:
        """`run` with tasks, on the connections of `handle_async`. Cancelling it also waits for the running handlers."""
        await Worker(self._consumer, connect, handler, concurrency, is_async=True).run_async(stop or asyncio.Event())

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

    def _statement(self, event: Event) -> tuple[str, list[Any]]:
        if re.search(r"[\0\ud800-\udfff]", event.id + (event.tenant_id or "")):
            raise MalformedEvent("the event id or tenant id contains a NUL character or an unpaired surrogate")
        return (
            _RECEIVE,
            [self._consumer, event.id, event.content, event.tenant_id, event.written_at, self._retention],
        )


def _translate(error: BaseException, event: Event) -> Exception | None:
    match sqlstate(error):
        case "CS001":
            # A wrong consumer name or retention fails every event, so it must not look like a poison message.
            misconfigured = "consumer:" in detail(error) or "retention:" in detail(error)
            return (ValueError if misconfigured else MalformedEvent)(f"cannot record the event: {detail(error)}")

        case "CS020":
            return IdentityCollision(
                f"event {event.id!r} was already received with different content: check its producer")
        case "CS021":
            return TooOld(
                f"event {event.id!r} is older than the inbox's retention and may already have been applied;"
                " to apply it anyway, set written_at to None")
    return None
