"""Detects appends that a framework would not commit together with the application's writes.

Proven misuse raises. Anything that a correct program might also do is only a `TransactionWarning`.
"""

import sys
import warnings
import weakref
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextvars import ContextVar
from functools import cache, wraps
from inspect import markcoroutinefunction
from types import FrameType
from typing import Any

WROTE_NOTHING = "pg_current_xact_id_if_assigned() IS NULL"
# A savepoint's rollback releases its locks, so they show the writes that a commit would store.
_WROTE_ONLY_EVENTS = """
    SELECT bool_and(relnamespace = 'countersign'::regnamespace)
      FROM pg_catalog.pg_locks JOIN pg_catalog.pg_class ON oid = relation
     WHERE pid = pg_catalog.pg_backend_pid() AND mode = 'RowExclusiveLock' AND relkind IN ('r', 'p', 'f')"""
_NEVER_STORED = (
    "this event was never stored: its transaction held no other write and was closed without a commit."
    " Append before the commit() that stores the row, or call rollback() to discard the event")


class TransactionWarning(RuntimeWarning):
    """An event was probably not committed together with the write that it describes."""


def check_django_test_case(connection: Any) -> None:
    """`TestCase` wraps each test in `atomic()`, which hides that the code under test has no transaction of its own."""
    from django.db.transaction import TransactionManagementError

    blocks = getattr(connection, "atomic_blocks", ())
    if not blocks or not all(getattr(block, "_from_testcase", False) for block in blocks):
        return

    problem = (
        "only TestCase's own transaction is open, so in production the row would commit and this call would fail:"
        f" use transaction.atomic(using={connection.alias!r}) or ATOMIC_REQUESTS")

    # Below a request, the whole call chain is production code. Otherwise the test may stand in for a caller's block.
    if any(_module(frame) == "django.core.handlers.base" for frame in _frames()):
        raise TransactionManagementError(problem)
    _warning(problem)()


def check_session_binds(session: Any, connection: Any, abort: Callable[[Any], None]) -> None:
    """A session commits its connections one after another, so an event is atomic only with writes on its own."""
    from sqlalchemy import exc

    # SQLAlchemy has no public list of a transaction's connections.
    others = {entry[0] for entry in getattr(session.get_transaction(), "_connections", {}).values()} - {connection}
    writers = [other for other in others if other.dialect.name != "postgresql" or _has_written(other)]
    if not writers or session.twophase:
        return

    remedy = 'flush and pass session.connection(bind_arguments={"mapper": YourModel})'
    if _has_written(connection) or any(other.dialect.name != "postgresql" for other in writers):
        _warning(f"this Session uses several connections, and the call is atomic only with the default one: {remedy}")()
        return

    for other in writers:
        abort(other)
    raise exc.InvalidRequestError(f"this Session has written only on another connection than its default: {remedy}")


_uncommitted: weakref.WeakKeyDictionary[Any, Any] = weakref.WeakKeyDictionary()
_is_closing_without_error = ContextVar("countersign_is_closing_without_error", default=False)


def expect_commit(connection: Any) -> None:
    """Makes `close()` fail if it discards the SQLAlchemy transaction without `rollback()` or an exception.

    For a transaction whose first write is an event: its row, if it has one, was committed earlier. If the transaction
    is garbage-collected instead, there is no caller to fail, so that is a warning.
    """
    from sqlalchemy import event

    if connection.dialect.is_async:
        _watch_async_closes()

    transaction = connection.get_transaction()
    _uncommitted[transaction] = weakref.finalize(transaction, _warning(_NEVER_STORED))
    if not event.contains(connection, "rollback", _on_rollback):
        event.listen(connection, "rollback", _on_rollback)
        for name in ("commit", "commit_twophase", "rollback_twophase"):
            event.listen(connection, name, _on_end)


@cache
def _watch_async_closes() -> None:
    """`async with` calls `close()`, but runs it in another task, where the application's exception is not visible.

    This wraps the classes' methods, because an `AsyncConnection` has no room for an attribute of its own.
    """
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncSession

    kinds: list[Any] = [AsyncConnection, AsyncSession]
    for kind in kinds:
        kind.close = _noting_errors(kind.close)


def _noting_errors(close: Callable[[Any], Awaitable[None]]) -> Callable[[Any], Awaitable[None]]:
    async def run(handle: Any, is_without_error: bool) -> None:
        token = _is_closing_without_error.set(is_without_error)
        try:
            await close(handle)
        finally:
            _is_closing_without_error.reset(token)

    @markcoroutinefunction
    @wraps(close)
    def call(handle: Any) -> Coroutine[Any, Any, None]:
        return run(handle, sys.exception() is None)

    return call


def _on_end(connection: Any, *_: object) -> None:
    transaction = connection.get_transaction()
    if transaction is not None and (warn := _uncommitted.pop(transaction, None)):
        warn.detach()


def _on_rollback(connection: Any) -> None:
    from sqlalchemy import exc

    is_dropped = connection.get_transaction() in _uncommitted and _is_closed_without_error(connection)
    _on_end(connection)

    if is_dropped and _wrote_only_events(connection):
        # After the error, SQLAlchemy neither rolls back nor returns the connection to its pool.
        connection.connection.rollback()
        connection.invalidate()
        raise exc.InvalidRequestError(_NEVER_STORED)


def _is_closed_without_error(connection: Any) -> bool:
    """SQLAlchemy's event is the same for rollback() and close()."""
    if connection.dialect.is_async:
        return _is_closing_without_error.get()
    return sys.exception() is None and not any(
        frame.f_code.co_name == "rollback" and _module(frame).startswith("sqlalchemy.") for frame in _frames())


def _wrote_only_events(connection: Any) -> bool:
    from sqlalchemy import exc

    try:
        return bool(connection.exec_driver_sql(_WROTE_ONLY_EVENTS).scalar())
    except exc.SQLAlchemyError:
        return False  # the transaction has failed, and the application has seen that error


def _has_written(connection: Any) -> bool:
    return not connection.exec_driver_sql(f"SELECT {WROTE_NOTHING}").scalar()


def _warning(message: str) -> Callable[[], None]:
    """Returns a function that issues the warning, attributed to the application's current line."""
    libraries = (__package__, "sqlalchemy")
    caller = next((frame for frame in _frames() if _module(frame).partition(".")[0] not in libraries), sys._getframe())
    file, line, module = caller.f_code.co_filename, caller.f_lineno, _module(caller)
    return lambda: warnings.warn_explicit(message, TransactionWarning, file, line, module)


def _frames() -> Iterator[FrameType]:
    frame: FrameType | None = sys._getframe(1)
    while frame:
        yield frame
        frame = frame.f_back


def _module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", ""))
