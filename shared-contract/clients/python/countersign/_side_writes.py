"""Rejects a handler's writes through a Django connection other than the inbox's, which would commit separately.

A statement's text cannot tell whether it writes, so the statement runs in a transaction, and the server is asked.
"""

import re
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from ._transactions import run, run_async, sqlstate

# Addresses do not identify a database, because of poolers and DNS aliases.
_IDENTITY = (
    "SELECT pg_catalog.concat_ws(' ', pg_catalog.pg_backend_pid(),"
    " extract(epoch FROM pg_catalog.pg_postmaster_start_time()), pg_catalog.current_database())")
# Locking a row also assigns a transaction id, and a statement that changes no row also takes the table lock.
_HAS_WRITTEN = """
    SELECT CASE WHEN pg_catalog.pg_current_xact_id_if_assigned() IS NULL THEN false ELSE EXISTS (
        SELECT FROM pg_catalog.pg_locks JOIN pg_catalog.pg_class ON oid = relation
         WHERE pid = pg_catalog.pg_backend_pid() AND mode = 'RowExclusiveLock' AND relkind IN ('r', 'p', 'f')
           AND relpersistence <> 't' AND relname <> ALL (%s::text[])) END"""
_MAY_WRITE = re.compile(
    r'(?:[\s(]|--[^\n]*|/\*.*?\*/)*+(?:(?:insert|update|delete|merge|with|call|do|execute)\b|select\b.*[\w"]\()',
    re.IGNORECASE | re.DOTALL)
_CHANGED_ROWS = re.compile(r"(INSERT 0|UPDATE|DELETE|MERGE) [1-9]")
_COMMITS_ITSELF = "2D000"
_DATABASE_CACHE = "django.core.cache.backends.db.DatabaseCache"
_IDLE, _IN_TRANSACTION = 0, 2  # libpq's transaction statuses


class WriteOutsideTransaction(RuntimeError):
    """The handler wrote to the inbox's database through another Django connection. That write was rolled back."""


@dataclass
class _Watch:
    """One run of a handler."""

    own: object  # the inbox's connection, if it is Django's
    identity: str
    has_ended: bool = False
    error: WriteOutsideTransaction | None = None
    verdicts: dict[object, bool] = field(default_factory=dict)

    def is_side_connection(self, connection: Any) -> bool:
        if connection not in self.verdicts:
            process, _, database = _fetch(connection, _IDENTITY).partition(" ")
            own_process, _, own_database = self.identity.partition(" ")
            self.verdicts[connection] = database == own_database and process != own_process
        return self.verdicts[connection]

    def refuse(self, connection: Any) -> WriteOutsideTransaction:
        self.error = WriteOutsideTransaction(
            f"the handler wrote to the inbox's database through Django's connection {connection.alias!r}, which is"
            " not in the inbox's transaction, so a retry would repeat the write: write through the handler's argument,"
            " or give the inbox that connection. Put a deliberate write in `with countersign.side_writes():`")
        return self.error


_watch: ContextVar[_Watch | None] = ContextVar("countersign_watch", default=None)
_has_watched_async = False


@contextmanager
def side_writes() -> Iterator[None]:
    """Lets a handler write outside the inbox's transaction. Such a write survives a failure, and repeats on a retry."""
    token = _watch.set(None)
    try:
        yield
    finally:
        _watch.reset(token)


@contextmanager
def rejecting_side_writes(handle: Any) -> Iterator[None]:
    """Wraps the call of a handler. It raises `WriteOutsideTransaction` even if the handler has caught that error."""
    if not _has_other_connections(handle):
        yield
        return

    with _watching(handle, run(handle, lambda: (_IDENTITY, []), lambda _: None)):
        yield


@asynccontextmanager
async def rejecting_side_writes_async(handle: Any) -> AsyncIterator[None]:
    """`rejecting_side_writes` for asynchronous handles."""
    global _has_watched_async
    if not _has_other_connections(handle):
        yield
        return

    with _watching(handle, await run_async(handle, lambda: (_IDENTITY, []), lambda _: None)):
        # The asynchronous ORM runs in another thread, whose connections may predate the signal's receiver.
        if not _has_watched_async:
            from asgiref.sync import sync_to_async

            with suppress(RuntimeError):  # that thread is unavailable
                await sync_to_async(_hook_connections)()
                _has_watched_async = True
        yield


def _has_other_connections(handle: Any) -> bool:
    if "django.db" not in sys.modules or not sys.modules["django.conf"].settings.configured:
        return False

    own = handle.alias if hasattr(handle, "in_atomic_block") else None
    databases = sys.modules["django.db"].connections.settings
    return any(alias != own and "sqlite" not in options["ENGINE"] for alias, options in databases.items())


@contextmanager
def _watching(handle: Any, identity: str) -> Iterator[None]:
    from django.db.backends.signals import connection_created

    connection_created.connect(_hook)
    _hook_connections()

    watch = _Watch(handle.connection if hasattr(handle, "in_atomic_block") else handle, identity)
    token = _watch.set(watch)
    try:
        yield
    finally:
        watch.has_ended = True  # for the tasks that outlive the handler
        _watch.reset(token)

    if watch.error:
        raise watch.error


def _hook_connections() -> None:
    for connection in sys.modules["django.db"].connections.all(initialized_only=True):
        _hook(connection)


def _hook(connection: Any, **_: object) -> None:
    """The wrapper goes first, because an `execute_wrapper` block that is open now removes the last one."""
    if connection.vendor == "postgresql" and _execute not in connection.execute_wrappers:
        connection.execute_wrappers.insert(0, _execute)


def _execute(execute: Callable[..., Any], sql: Any, parameters: Any, many: bool, context: dict[str, Any]) -> Any:
    watch, connection = _watch.get(), context["connection"]
    statement = partial(execute, sql, parameters, many, context)
    if watch is None or watch.has_ended or connection.connection is watch.own:
        return statement()

    status = connection.connection.info.transaction_status if connection.connection else None
    may_write = not isinstance(sql, str) or _MAY_WRITE.match(sql)
    if not may_write or status not in (_IDLE, _IN_TRANSACTION) or not watch.is_side_connection(connection):
        return statement()

    if status == _IDLE and connection.connection.autocommit:
        return _execute_alone(statement, watch, connection)

    # After earlier writes in this transaction, only the statement's own result can tell.
    had_written = _has_written(connection)
    result = statement()
    if _CHANGED_ROWS.match(context["cursor"].statusmessage or "") if had_written else _has_written(connection):
        with suppress(Exception):  # the failure aborts the transaction, so that it cannot commit
            _fetch(connection, "SELECT pg_catalog.current_setting('countersign: a write outside the transaction')")
        raise watch.refuse(connection)
    return result


def _execute_alone(statement: Callable[[], Any], watch: _Watch, connection: Any) -> Any:
    _fetch(connection, "BEGIN")
    try:
        result = statement()
        if _has_written(connection):
            raise watch.refuse(connection)
    except BaseException as error:
        with suppress(Exception):  # the connection may be lost
            _fetch(connection, "ROLLBACK")
        if sqlstate(error) == _COMMITS_ITSELF:
            raise watch.refuse(connection) from error
        raise

    _fetch(connection, "COMMIT")
    return result


def _has_written(connection: Any) -> bool:
    """The tables of Django's database cache are exempt, because even a read of that cache writes to them."""
    caches = sys.modules["django.conf"].settings.CACHES.values()
    tables = [cache["LOCATION"] for cache in caches if cache["BACKEND"] == _DATABASE_CACHE]
    return bool(_fetch(connection, _HAS_WRITTEN, [tables]))


def _fetch(connection: Any, sql: str, parameters: list[Any] | None = None) -> Any:
    """Bypasses Django's cursors, so that its wrappers and its log of queries see only the application's statements."""
    with connection.wrap_database_errors, connection.connection.cursor() as cursor:
        cursor.execute(sql, parameters)
        return cursor.fetchone()[0] if cursor.description else None
