"""What a worker does with a connection besides running a handler: statements in autocommit, and disconnecting."""

import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from inspect import iscoroutinefunction
from typing import Any

from ._guard import prepare_django
from ._transactions import _is, _is_psycopg, _number, _require_postgresql

_WRONG_HANDLE = (
    "{} is not a connection for this method: `connect` must return a context manager that yields a connection of"
    " `handle` for run, or of `handle_async` for run_async, as pool.connection does")


def fetch_alone(handle: Any, sql: str, parameters: list[Any]) -> list[Any]:
    """Runs a statement as a transaction of its own, in one round trip, and returns its rows."""
    if _is(handle, "sqlalchemy.orm", "scoped_session"):
        handle = handle()
    if _is(handle, "sqlalchemy.orm", "Session") or _is(handle, "sqlalchemy", "Connection"):
        return _sqlalchemy(handle, sql, parameters)
    if hasattr(handle, "in_atomic_block"):
        prepare_django(handle)
        return _rows(handle.cursor(), sql, parameters)

    if _is_psycopg(handle) and not iscoroutinefunction(handle.commit):
        import psycopg

        cursor: Any = psycopg.Cursor(handle, row_factory=psycopg.rows.tuple_row)
    elif hasattr(handle, "get_transaction_status"):
        import psycopg2

        cursor = handle.cursor(cursor_factory=psycopg2.extensions.cursor)
    else:
        raise TypeError(_WRONG_HANDLE.format(type(handle).__name__))

    autocommit, handle.autocommit = handle.autocommit, True
    try:
        return _rows(cursor, sql, parameters)
    finally:
        with suppress(Exception):  # the connection may be lost
            handle.autocommit = autocommit


async def fetch_alone_async(handle: Any, sql: str, parameters: list[Any]) -> list[Any]:
    """`fetch_alone` for asynchronous handles."""
    if _is(handle, "sqlalchemy.ext.asyncio", "async_scoped_session"):
        handle = handle()
    if _is(handle, "sqlalchemy.ext.asyncio", "AsyncSession", "AsyncConnection"):
        return list(await handle.run_sync(_sqlalchemy, sql, parameters))
    if hasattr(handle, "is_in_transaction"):
        return list(await handle.fetch(_number(sql, "${}"), *parameters))
    if not (_is_psycopg(handle) and iscoroutinefunction(handle.commit)):
        raise TypeError(_WRONG_HANDLE.format(type(handle).__name__))

    import psycopg

    autocommit = handle.autocommit
    await handle.set_autocommit(True)
    try:
        async with psycopg.AsyncCursor(handle, row_factory=psycopg.rows.tuple_row) as cursor:
            return await (await cursor.execute(sql, parameters)).fetchall()
    finally:
        with suppress(Exception):
            await handle.set_autocommit(autocommit)


def disconnector(handle: Any) -> Callable[[], bool]:
    """Returns a function that cuts the connection of the handle's open transaction. Another thread may call it.

    That function returns whether the connection must still be given back to its pool.
    """
    if _is(handle, "sqlalchemy.orm", "scoped_session") or _is(handle, "sqlalchemy.ext.asyncio", "async_scoped_session"):
        handle = handle()
    if _is(handle, "sqlalchemy.ext.asyncio", "AsyncSession", "AsyncConnection"):
        handle = getattr(handle, "sync_session", None) or handle.sync_connection
    if _is(handle, "sqlalchemy.orm", "Session"):
        handle = handle.connection()

    if _is(handle, "sqlalchemy", "Connection"):
        return partial(_detach, handle.connection)
    return partial(_disconnect, handle.connection if hasattr(handle, "in_atomic_block") else handle)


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


def _sqlalchemy(handle: Any, sql: str, parameters: list[Any]) -> list[Any]:
    from sqlalchemy import Connection, text

    if handle.in_transaction():
        raise TypeError("`connect` must not begin a transaction: pass engine.connect or a sessionmaker, not its begin")

    options: dict[str, Any] = {"isolation_level": "AUTOCOMMIT"}  # the pool resets it
    connection = (
        handle.execution_options(**options) if isinstance(handle, Connection)
        else handle.connection(execution_options=options))
    _require_postgresql(connection.dialect.name)
    named = {f"p{number}": value for number, value in enumerate(parameters, 1)}
    return list(connection.execute(text(_number(sql, "(:p{})")), named))


def _rows(cursor: Any, sql: str, parameters: list[Any]) -> list[Any]:
    with cursor:
        cursor.execute(sql, parameters)
        return list(cursor.fetchall())
