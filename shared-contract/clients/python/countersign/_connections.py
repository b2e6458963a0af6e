"""What a worker does with a connection besides running a handler: statements in autocommit, and disconnecting."""

import socket
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial
from inspect import iscoroutinefunction
from typing import Any

from ._guard import prepare_django
from ._transactions import _is, _is_psycopg, _number, _require_postgresql

_WRONG_HANDLE = (
    "{} is not a connection for this method: `connect` must return a context manager that yields a connection of"
    " `handle` for run, or of `handle_async` for run_async, as pool.connection does")
_IF_READ_COMMITTED = (
    "SELECT is_default, CASE WHEN is_default THEN ({}) END"
    " FROM (SELECT pg_catalog.current_setting('transaction_isolation') = 'read committed') AS isolation (is_default)")
# After an error, COMMIT rolls back.
_BEGIN, _END = "BEGIN ISOLATION LEVEL READ COMMITTED", "COMMIT"

type _Execute = Callable[[str, list[Any]], Any]
"""Runs a statement, and returns its first row, if it has one."""


def fetch_alone(handle: Any, sql: str, parameters: list[Any], connected: Callable[[Any], None]) -> Any:
    """Runs a SELECT of one value as a transaction of its own, at READ COMMITTED.

    Where that is the default, it takes one round trip. `connected` gets the handle once that has a connection.
    """
    with in_autocommit(handle) as (connection, execute):
        connected(connection)
        has_run, value = execute(_IF_READ_COMMITTED.format(sql), parameters)
        if has_run:
            return value

        execute(_BEGIN, [])
        try:
            return execute(sql, parameters)[0]
        finally:
            execute(_END, [])


async def fetch_alone_async(handle: Any, sql: str, parameters: list[Any], connected: Callable[[Any], None]) -> Any:
    """`fetch_alone` for asynchronous handles."""
    if _is(handle, "sqlalchemy.ext.asyncio", "async_scoped_session"):
        handle = handle()
    if _is(handle, "sqlalchemy.ext.asyncio", "AsyncSession", "AsyncConnection"):
        return await handle.run_sync(fetch_alone, sql, parameters, connected)

    async with in_autocommit_async(handle) as execute:
        connected(handle)
        has_run, value = await execute(_IF_READ_COMMITTED.format(sql), parameters)
        if has_run:
            return value

        await execute(_BEGIN, [])
        try:
            return (await execute(sql, parameters))[0]
        finally:
            await execute(_END, [])


@contextmanager
def in_autocommit(handle: Any) -> Iterator[tuple[Any, _Execute]]:
    """Yields the handle's connection, and a function that runs a statement on it."""
    if _is(handle, "sqlalchemy.orm", "scoped_session"):
        handle = handle()
    if _is(handle, "sqlalchemy.orm", "Session") or _is(handle, "sqlalchemy", "Connection"):
        yield _sqlalchemy(handle)
        return
    if hasattr(handle, "in_atomic_block"):
        prepare_django(handle)
        handle.ensure_connection()
        yield handle, partial(_first_row, handle.cursor)
        return

    if _is_psycopg(handle) and not iscoroutinefunction(handle.commit):
        import psycopg

        open_cursor: Callable[[], Any] = partial(psycopg.Cursor, handle, row_factory=psycopg.rows.tuple_row)
    elif hasattr(handle, "get_transaction_status"):
        import psycopg2

        open_cursor = partial(handle.cursor, cursor_factory=psycopg2.extensions.cursor)
    else:
        raise TypeError(_WRONG_HANDLE.format(type(handle).__name__))

    autocommit, handle.autocommit = handle.autocommit, True
    try:
        yield handle, partial(_first_row, open_cursor)
    finally:
        with suppress(Exception):  # the connection may be lost
            handle.autocommit = autocommit


@asynccontextmanager
async def in_autocommit_async(handle: Any) -> AsyncIterator[_Execute]:
    if hasattr(handle, "is_in_transaction"):
        yield lambda sql, parameters: handle.fetchrow(_number(sql, "${}"), *parameters)
        return
    if not (_is_psycopg(handle) and iscoroutinefunction(handle.commit)):
        raise TypeError(_WRONG_HANDLE.format(type(handle).__name__))

    import psycopg

    async def execute(sql: str, parameters: list[Any]) -> Any:
        async with psycopg.AsyncCursor(handle, row_factory=psycopg.rows.tuple_row) as cursor:
            await cursor.execute(sql, parameters)
            return await cursor.fetchone() if cursor.description else None

    autocommit = handle.autocommit
    await handle.set_autocommit(True)
    try:
        yield execute
    finally:
        with suppress(Exception):
            await handle.set_autocommit(autocommit)


def django_returners(*, also_unpooled: bool = False) -> list[Callable[[], None]]:
    """For each of this thread's pooled Django connections, a function that gives it back. Any thread may call it."""
    if "django.db" not in sys.modules or not sys.modules["django.conf"].settings.configured:
        return []

    connections = sys.modules["django.db"].connections.all(initialized_only=True)
    return [
        partial(_close_django, each) for each in connections
        if also_unpooled or each.settings_dict["OPTIONS"].get("pool")]


def _close_django(connection: Any) -> None:
    connection.inc_thread_sharing()
    with suppress(Exception):  # the connection may be lost
        connection.close()
    connection.dec_thread_sharing()


def driver_connection(connection: Any) -> Any:
    """The driver's own object under a connection of Django, SQLAlchemy or asyncpg's pool."""
    if _is(connection, "sqlalchemy", "Connection"):
        return connection.connection.driver_connection
    if hasattr(connection, "in_atomic_block"):
        return connection.connection
    return connection._con if _is(connection, "asyncpg.pool", "PoolConnectionProxy") else connection


def disconnector(connection: Any) -> Callable[[], bool]:
    """Returns a function that cuts a connection of a driver, Django or SQLAlchemy. Another thread may call it.

    That function returns whether the connection must still be given back to its pool.
    """
    if _is(connection, "sqlalchemy", "Connection"):
        return partial(_detach, connection.connection)
    return partial(_disconnect, driver_connection(connection))


def _detach(checkout: Any) -> bool:
    """Leaves SQLAlchemy's handle open. Once closed, it would run a late statement on a new connection."""
    with suppress(Exception):
        if checkout.is_valid:  # otherwise the pool has taken the connection back
            driver = checkout.driver_connection
            checkout.detach()
            _disconnect(driver)
    return False


def _disconnect(driver: Any) -> bool:
    with suppress(Exception):  # the connection may be lost already
        if hasattr(driver, "terminate"):
            driver.terminate()
        else:  # libpq's own close would free memory that the handler's thread may be using
            with socket.socket(fileno=socket.dup(driver.fileno())) as duplicate:
                duplicate.shutdown(socket.SHUT_RDWR)
    return True


def _sqlalchemy(handle: Any) -> tuple[Any, _Execute]:
    from sqlalchemy import Connection, text

    if handle.in_transaction():
        raise TypeError("`connect` must not begin a transaction: pass engine.connect or a sessionmaker, not its begin")

    options: dict[str, Any] = {"isolation_level": "AUTOCOMMIT"}  # the pool resets it
    connection = (
        handle.execution_options(**options) if isinstance(handle, Connection)
        else handle.connection(execution_options=options))
    _require_postgresql(connection.dialect.name)

    def execute(sql: str, parameters: list[Any]) -> Any:
        named = {f"p{number}": value for number, value in enumerate(parameters, 1)}
        result = connection.execute(text(_number(sql, "(:p{})")), named)
        return result.one() if result.returns_rows else None

    return connection, execute


def _first_row(open_cursor: Callable[[], Any], sql: str, parameters: list[Any]) -> Any:
    with open_cursor() as cursor:
        cursor.execute(sql, parameters)
        return cursor.fetchone() if cursor.description else None
