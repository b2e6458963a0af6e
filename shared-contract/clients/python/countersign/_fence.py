"""Keeps the tasks of a failed handler off its connection.

`asyncio.gather` leaves its other tasks running when one raises. Their statements would follow the ROLLBACK, and then
commit by themselves or join the connection's next transaction.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, nullcontext
from contextvars import ContextVar
from functools import cache, partial
from inspect import iscoroutine
from typing import Any

from ._checkouts import has_borrowed, watch_checkouts
from ._guard import TransactionEnded
from ._transactions import _is, _is_psycopg

_LATE = (
    "the handler has failed and its transaction has ended, so this statement was not sent: wait for all of the"
    " handler's tasks before it raises")

# A handler's tasks inherit its list, which gets the connection if the handler fails.
_revoked: ContextVar[list[object]] = ContextVar("countersign_revoked")


@asynccontextmanager
async def fenced(handle: Any) -> AsyncIterator[Any]:
    """Yields the handler's argument. After an exception, the tasks that the block has created cannot use it."""
    proxy = _proxy_class()(handle) if hasattr(handle, "is_in_transaction") else None
    connection = proxy or _install_check(handle)
    mutex = await _execution_mutex(handle)
    revoked: list[object] = []
    token = _revoked.set(revoked)

    try:
        with watch_checkouts(handle):
            yield proxy or handle
    except BaseException:
        revoked.append(connection)
        # asyncpg would reject the ROLLBACK while a statement is in flight.
        if proxy and proxy.in_flight:
            await asyncio.wait(proxy.in_flight)
        async with mutex or nullcontext():
            raise
    finally:
        _revoked.reset(token)


async def _execution_mutex(handle: Any) -> asyncio.Lock | None:
    """The lock that SQLAlchemy holds during a statement, but does not take for a rollback."""
    if _is(handle, "sqlalchemy.ext.asyncio", "AsyncSession", "async_scoped_session"):
        handle = await handle.connection()
    if _is(handle, "sqlalchemy.ext.asyncio", "AsyncConnection"):
        return getattr(handle.sync_connection.connection.dbapi_connection, "_execute_mutex", None)
    return None


def _check(connection: object, *_: object) -> None:
    if connection in _revoked.get(()):
        raise TransactionEnded(_LATE)


def _call_checked(session: object, method: Callable[..., Any], /, *arguments: Any, **options: Any) -> Any:
    _check(session)
    return method(*arguments, **options)


def _install_check(handle: Any) -> object:
    """Makes this one connection or session call `_check` before it does any work, and returns the object it passes."""
    if _is_psycopg(handle):
        if not isinstance(handle.lock, _CheckedLock):
            handle.lock = _CheckedLock(handle.lock)
        return handle.lock
    from sqlalchemy import event

    if _is(handle, "sqlalchemy.ext.asyncio", "async_scoped_session"):
        handle = handle()
    if not hasattr(handle, "sync_session"):
        for name in ("begin", "before_cursor_execute"):
            if not event.contains(handle.sync_connection, name, _check):
                event.listen(handle.sync_connection, name, _check)
        return handle.sync_connection

    session = handle.sync_session
    if not event.contains(session, "before_attach", _check):
        event.listen(session, "before_attach", _check)
        # In SQLAlchemy 2.0.44, any `do_orm_execute` listener breaks `yield_per` with `selectinload`.
        for name in ("execute", "scalar", "scalars"):
            setattr(session, name, partial(_call_checked, session, getattr(session, name)))
    return session


class _CheckedLock:
    """psycopg holds its connection's lock for every statement, including those of cursors."""

    def __init__(self, lock: asyncio.Lock) -> None:
        self._lock = lock

    def __getattr__(self, name: str) -> Any:
        return getattr(self._lock, name)

    async def __aenter__(self) -> None:
        if not has_borrowed(self):
            _check(self)  # the lock is fair, so a statement that passes precedes the ROLLBACK
        await self._lock.acquire()

    async def __aexit__(self, *_: object) -> None:
        self._lock.release()


class _AsyncpgProxy:
    """An asyncpg connection has neither hooks nor room for new attributes."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self.in_flight: set[asyncio.Future[None]] = set()

    def __getattr__(self, name: str) -> Any:
        member = getattr(self._connection, name)

        def call(*arguments: Any, **options: Any) -> Any:
            _check(self)
            result = member(*arguments, **options)
            return self._run(result) if iscoroutine(result) else result

        return call if callable(member) else member

    async def _run(self, statement: Awaitable[Any]) -> Any:
        _check(self)
        self.in_flight.add(done := asyncio.get_running_loop().create_future())
        try:
            return await statement
        finally:
            self.in_flight.remove(done)
            done.set_result(None)


@cache
def _proxy_class() -> type[_AsyncpgProxy]:
    """Like the proxies of asyncpg's own pool, its instances pass `isinstance(_, asyncpg.Connection)`."""
    from asyncpg.connection import _ConnectionProxy

    return type("ConnectionProxy", (_AsyncpgProxy, _ConnectionProxy), {})
