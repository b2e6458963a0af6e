"""Runs one statement in the caller's transaction, whichever framework or driver owns it.

After any failure the transaction cannot commit. A framework is imported only when one of its handles is passed.
"""

import re
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from inspect import iscoroutinefunction
from itertools import count
from typing import Any, NamedTuple, Protocol

from ._causes import explicit_chain
from ._hints import setup_hint, with_note
from ._misuse import WROTE_NOTHING, check_django_test_case, check_session_binds, expect_commit


class Handle(Protocol):
    """Django's `connection`, a SQLAlchemy `Session` or `Connection`, or a psycopg 2 or 3 connection."""

    def commit(self) -> None: ...


class _AsyncCommit(Protocol):
    async def commit(self) -> None: ...


class _Asyncpg(Protocol):
    def is_in_transaction(self) -> bool: ...


AsyncHandle = _AsyncCommit | _Asyncpg
"""A SQLAlchemy `AsyncSession` or `AsyncConnection`, an asyncpg connection, or a psycopg 3 `AsyncConnection`."""

Prepare = Callable[[], tuple[str, list[Any]]]
"""Returns SQL with `%s` placeholders and its parameters, or raises to reject the call."""

Translate = Callable[[BaseException], Exception | None]
"""Returns the exception to raise in place of a driver's error, if there is one."""

# Sent after every failure: an error's class does not reliably say whether the server saw the statement.
_ABORT = "SELECT countersign.refuse(%s)", ["the call failed in the client"]
UNEXPECTED = "the driver returned an unexpected value: remove any custom loader or codec for text and boolean columns"
_AUTOCOMMIT = "append must run inside your business transaction, not in autocommit, and so must receive"


class _Transaction(NamedTuple):
    fetch: Callable[[str, list[Any]], Any]
    mark_for_rollback: Callable[[], None] = lambda: None


def run(handle: object, prepare: Prepare, translate: Translate, appends: bool = False) -> Any:
    """Returns the statement's single value. If it `appends` events, the caller is expected to commit."""
    transaction = _adapt(handle, appends)
    try:
        statement, parameters = prepare()
        with _explaining_setup(statement):
            return transaction.fetch(statement, parameters)
    except BaseException as error:
        with suppress(Exception):
            transaction.fetch(*_ABORT)
        transaction.mark_for_rollback()
        if translated := translate(error):
            raise translated from None
        raise


async def run_async(handle: Any, prepare: Prepare, translate: Translate, appends: bool = False) -> Any:
    """`run` for asynchronous handles."""
    if _is(handle, "sqlalchemy.ext.asyncio", "async_scoped_session"):
        handle = handle()
    if _is(handle, "sqlalchemy.ext.asyncio", "AsyncSession", "AsyncConnection"):
        return await handle.run_sync(run, prepare, translate, appends)

    fetch = _adapt_async(handle)
    try:
        statement, parameters = prepare()
        with _explaining_setup(statement):
            return await fetch(statement, parameters)
    except BaseException as error:  # includes cancellation, which the caller may catch as a timeout
        with suppress(Exception):
            await fetch(*_ABORT)
        if translated := translate(error):
            raise translated from None
        raise


@contextmanager
def _explaining_setup(statement: str) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        with_note(error, setup_hint(sqlstate(error), statement))
        raise


def to_boolean(answer: object) -> bool:
    """An unexpected answer must not pass for True or False."""
    if answer not in (True, False):
        raise TypeError(UNEXPECTED)
    return bool(answer)


def sqlstate(error: BaseException) -> str | None:
    """The SQLSTATE of a database error from any supported framework or driver."""
    return getattr(_diagnostics(error), "sqlstate", None)


def detail(error: BaseException) -> str:
    """The DETAIL field of a database error."""
    diagnostics = _diagnostics(error)
    return getattr(diagnostics, "message_detail", None) or getattr(diagnostics, "detail", None) or ""


def constraint(error: BaseException) -> str | None:
    """The name of the constraint that a database error reports."""
    return getattr(_diagnostics(error), "constraint_name", None)


def server_hint(error: BaseException) -> str | None:
    """The HINT field of a database error."""
    diagnostics = _diagnostics(error)
    return getattr(diagnostics, "message_hint", None) or getattr(diagnostics, "hint", None)


def is_statement_error(error: BaseException) -> bool:
    """Whether the server rejected a statement, as opposed to a login, and the driver did not make up the SQLSTATE."""
    diagnostics = _diagnostics(error)
    return "ERROR" in (getattr(diagnostics, name, None) for name in ("severity_nonlocalized", "severity_en"))


def _diagnostics(error: BaseException) -> object:
    """Frameworks chain the driver's error as the cause of their own, so the innermost one has the server's fields."""
    found = None
    for cause in explicit_chain(error):
        with suppress(Exception):  # an application's error may have a `__getattr__` that raises anything
            diagnostics = getattr(cause, "diag", cause)
            state = getattr(diagnostics, "sqlstate", None)
            if state and isinstance(state, str):
                found = diagnostics
    return found


def _adapt(handle: Any, appends: bool) -> _Transaction:
    if _is(handle, "sqlalchemy.orm", "scoped_session"):
        handle = handle()
    if _is(handle, "sqlalchemy.orm", "Session") or _is(handle, "sqlalchemy", "Connection"):
        return _sqlalchemy(handle, appends)

    # Attributes, not classes, identify the rest, because they often come wrapped in proxies.
    if hasattr(handle, "in_atomic_block"):
        return _django(handle)
    if _is_psycopg(handle) and not iscoroutinefunction(handle.commit):
        return _psycopg(handle)
    if hasattr(handle, "get_transaction_status"):
        return _psycopg2(handle)

    raise TypeError(
        f"{type(handle).__name__} is not a synchronous transaction handle: pass Django's connection, a SQLAlchemy"
        " Session or Connection, or a psycopg 3 or psycopg2 connection, not a pool, engine or cursor."
        " Asynchronous handles need append_async or receive_async")


def _adapt_async(handle: Any) -> Callable[[str, list[Any]], Awaitable[Any]]:
    if hasattr(handle, "is_in_transaction"):
        return _asyncpg(handle)
    if _is_psycopg(handle) and iscoroutinefunction(handle.commit):
        return _psycopg_async(handle)
    raise TypeError(
        f"{type(handle).__name__} is not an asynchronous transaction handle: pass a SQLAlchemy AsyncSession or"
        " AsyncConnection, or an asyncpg or psycopg 3 connection, not a pool, engine or cursor."
        " Synchronous handles need append or receive")


def require_atomic_block(connection: Any) -> None:
    """Raises unless the application has opened a transaction on this Django connection."""
    from django.db.transaction import TransactionManagementError

    if not connection.in_atomic_block:
        raise TransactionManagementError(f"{_AUTOCOMMIT}: use transaction.atomic(using={connection.alias!r})")
    check_django_test_case(connection)


def _django(connection: Any) -> _Transaction:
    _require_postgresql(connection.vendor)
    require_atomic_block(connection)
    # set_rollback() would count as a handler's own request for the rollback.
    return _Transaction(_through_cursor(connection.cursor), lambda: setattr(connection, "needs_rollback", True))


def _sqlalchemy(handle: Any, appends: bool) -> _Transaction:
    from sqlalchemy import Connection, event, exc, text

    # Autobegin would open a second transaction, which the caller may never commit.
    if not handle.in_transaction():
        raise exc.InvalidRequestError(f"this {type(handle).__name__} is not in a transaction: call its begin() first")

    connection: Any = handle if isinstance(handle, Connection) else handle.connection()
    _require_postgresql(connection.dialect.name)
    if connection.connection.dbapi_connection.autocommit:
        raise exc.InvalidRequestError(f"{_AUTOCOMMIT}: use another isolation_level")
    if connection is not handle:
        handle.flush()  # row locks come before the aggregate's lock, which avoids deadlocks
        check_session_binds(handle, connection, _abort_sqlalchemy)

    def fetch(sql: str, parameters: list[Any]) -> Any:
        named = {f"p{number}": value for number, value in enumerate(parameters, 1)}
        sql = sql.replace("SELECT", f"SELECT {WROTE_NOTHING},", 1)  # evaluated before the call
        try:
            is_first_write, value = connection.execute(text(_number(sql, "(:p{})")), named).one()
        except exc.StatementError as error:
            error.hide_parameters = True  # the message would quote the payload
            raise
        if appends and is_first_write and value:
            expect_commit(connection)
        return value

    return _Transaction(fetch, lambda: event.listen(connection, "commit", _fail_commit_if_aborted))


def _abort_sqlalchemy(connection: Any) -> None:
    from sqlalchemy import event

    with suppress(Exception):  # it fails also in a database without the function
        connection.exec_driver_sql("SELECT countersign.refuse('the event was appended on another connection')")
    event.listen(connection, "commit", _fail_commit_if_aborted)


def _fail_commit_if_aborted(connection: Any) -> None:
    """PostgreSQL answers COMMIT of an aborted transaction without an error, so SQLAlchemy would run `after_commit`."""
    from sqlalchemy import exc

    try:
        connection.exec_driver_sql("SELECT")  # succeeds if the caller rolled back to a savepoint
    except exc.DBAPIError as error:
        connection.connection.rollback()  # SQLAlchemy assumes that a failed commit ended the transaction
        raise exc.PendingRollbackError("cannot commit: an earlier error aborted the transaction") from error


def _psycopg(connection: Any) -> _Transaction:
    import psycopg

    _reject_autocommit(connection, psycopg.ProgrammingError)
    _check_django_owner(connection)
    fetch = _through_cursor(lambda: psycopg.Cursor(connection, row_factory=psycopg.rows.tuple_row))
    return _Transaction(fetch, lambda: _mark_django_owner(connection))


def _psycopg2(connection: Any) -> _Transaction:
    import psycopg2

    _reject_autocommit(connection, psycopg2.ProgrammingError)
    _check_django_owner(connection)
    fetch = _through_cursor(lambda: connection.cursor(cursor_factory=psycopg2.extensions.cursor))
    return _Transaction(fetch, lambda: _mark_django_owner(connection))


def _psycopg_async(connection: Any) -> Callable[[str, list[Any]], Awaitable[Any]]:
    import psycopg

    _reject_autocommit(connection, psycopg.ProgrammingError)

    async def fetch(sql: str, parameters: list[Any]) -> Any:
        async with psycopg.AsyncCursor(connection, row_factory=psycopg.rows.scalar_row) as cursor:
            return await (await cursor.execute(sql, parameters)).fetchone()

    return fetch


def _asyncpg(connection: Any) -> Callable[[str, list[Any]], Awaitable[Any]]:
    import asyncpg

    if not connection.is_in_transaction():
        raise asyncpg.InterfaceError(f"{_AUTOCOMMIT}: use connection.transaction()")
    return lambda sql, parameters: connection.fetchval(_number(sql, "${}"), *parameters)


def _django_owner(driver_connection: object) -> Any:
    """The Django connection whose atomic block is in charge, if the caller passed its `connection.connection`."""
    if "django.db" not in sys.modules or not sys.modules["django.conf"].settings.configured:
        return None
    if getattr(driver_connection, "_num_transactions", 0):
        return None  # psycopg's own transaction() block rolls back to its savepoint, and the rest may commit
    for connection in sys.modules["django.db"].connections.all(initialized_only=True):
        if connection.connection is driver_connection and connection.in_atomic_block:
            return connection
    return None


def _check_django_owner(driver_connection: object) -> None:
    if owner := _django_owner(driver_connection):
        check_django_test_case(owner)


def _mark_django_owner(driver_connection: object) -> None:
    if owner := _django_owner(driver_connection):
        owner.needs_rollback = True


def _require_postgresql(vendor: str) -> None:
    if vendor != "postgresql":
        raise TypeError(
            f"Countersign needs PostgreSQL, but this connection is to {vendor};"
            " in tests, wrap the code in countersign.testing.recording(outbox)")


def _reject_autocommit(connection: Any, error: type[Exception]) -> None:
    idle = 0  # libpq's PQTRANS_IDLE
    if connection.autocommit and connection.info.transaction_status == idle:
        raise error(_AUTOCOMMIT)


def _through_cursor(open_cursor: Callable[[], Any]) -> Callable[[str, list[Any]], Any]:
    def fetch(sql: str, parameters: list[Any]) -> Any:
        with open_cursor() as cursor:
            cursor.execute(sql, parameters)
            return cursor.fetchone()[0]

    return fetch


def _number(sql: str, placeholder: str) -> str:
    numbers = count(1)
    return re.sub("%s", lambda _: placeholder.format(next(numbers)), sql)


def _is(handle: object, module: str, *classes: str) -> bool:
    """`isinstance` without importing the module."""
    return any(isinstance(handle, getattr(sys.modules.get(module), name, ())) for name in classes)


def _is_psycopg(handle: object) -> bool:
    return hasattr(handle, "pgconn") and hasattr(handle, "commit")
