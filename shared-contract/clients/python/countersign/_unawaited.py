"""Fails the commit of a transaction in which an asynchronous append was called and never awaited.

A coroutine that still exists may be awaited later, so only one that was discarded counts. That must happen before the
event loop runs again, while the connection certainly has the same owner.
"""

import asyncio
import logging
import weakref
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import wraps
from inspect import markcoroutinefunction
from typing import Any, cast

from ._connections import disconnector
from ._guard import is_busy
from ._transactions import _is, _is_psycopg

_log = logging.getLogger("countersign")


class AppendNotAwaited(RuntimeError):
    """An asynchronous append was not awaited, so its transaction would have committed without the event."""


def must_be_awaited[F: Callable[..., Coroutine[Any, Any, Any]]](method: F) -> F:
    """Decorates a method whose first argument is a connection."""
    problem = f"{method.__name__} was called without await, so it stored no event and its transaction cannot commit"

    @markcoroutinefunction
    @wraps(method)
    def call(self: object, connection: object, *arguments: Any, **options: Any) -> Coroutine[Any, Any, Any]:
        async def run() -> Any:
            watch.clear()
            return await method(self, connection, *arguments, **options)

        def discarded(_: object) -> None:
            with suppress(Exception):  # awaiting the call would have reported a wrong or a lost connection
                _fail_commit(connection, problem)

        coroutine = run()
        cast(Any, coroutine).__qualname__ = method.__qualname__  # for Python's own warning
        # Only the coroutine keeps this list, so closing it on purpose also drops the reference and its callback.
        watch = _Watch()
        with suppress(RuntimeError):  # without a running loop, nothing is known
            asyncio.get_running_loop().call_soon(_expire, weakref.ref(watch))
            watch.append(weakref.ref(coroutine, discarded))
        return coroutine

    return cast(F, call)


class _Watch(list[object]):
    """Unlike a plain list, it can have a weak reference."""


def _expire(reference: weakref.ref[_Watch]) -> None:
    if watch := reference():
        watch.clear()


def _fail_commit(handle: Any, problem: str) -> None:
    if _is(handle, "sqlalchemy.ext.asyncio", "async_scoped_session"):
        handle = handle()

    if _is(handle, "sqlalchemy.ext.asyncio", "AsyncSession"):
        _refuse_commit(handle.sync_session, "before_commit", problem)
    elif _is(handle, "sqlalchemy.ext.asyncio", "AsyncConnection"):
        _refuse_commit(handle.sync_connection, "commit", problem)
    elif (is_busy(handle) or not handle.autocommit) if _is_psycopg(handle) else handle.is_in_transaction():
        # These drivers have no hook for a commit, and no statement can be sent from here.
        _log.error("%s; closing its connection", problem)
        disconnector(handle)()


def _refuse_commit(handle: Any, event_name: str, problem: str) -> None:
    from sqlalchemy import event

    transaction = handle.get_transaction()

    def refuse(_: object) -> None:
        if handle.get_transaction() is transaction:
            if event_name == "commit":
                handle.connection.rollback()  # a Connection assumes that a failed commit ended the transaction
            raise AppendNotAwaited(problem)

    if transaction is not None:
        event.listen(handle, event_name, refuse)
