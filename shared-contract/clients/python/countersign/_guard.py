"""Owns a handler's transaction: begins it, guards it against the handler, and commits it.

The guard is a holdable cursor whose query fails. COMMIT runs that query, so the transaction can commit only after the
cursor has been closed, and CLOSE fails in an aborted transaction and in any other transaction.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager, nullcontext, suppress
from copy import copy
from inspect import iscoroutinefunction
from typing import Any, NamedTuple, cast

from ._savepoints import watch_django, watch_session
from ._transactions import _adapt, _is, _is_psycopg, _require_postgresql, sqlstate

_EARLY_COMMIT = "countersign: a handler must not commit its transaction"
_DECLARE = (
    f"DECLARE countersign_guard NO SCROLL CURSOR WITH HOLD FOR SELECT pg_catalog.current_setting('{_EARLY_COMMIT}')")
_CLOSE = "CLOSE countersign_guard"
_IF_GUARDED = " WHERE EXISTS (SELECT FROM pg_catalog.pg_cursors WHERE name = 'countersign_guard')"
# The SQLSTATE and text of an early COMMIT's error, and of CLOSE's error in another transaction.
_ENDINGS = ("42704", _EARLY_COMMIT), ("34000", "countersign_guard")

_ENDED = (
    "the handler committed or rolled back its transaction, so the event was not recorded: leave both to the inbox, and"
    " use a savepoint to undo part of the work. Writes after the transaction ended may have committed by themselves,"
    " and will repeat on a retry")
_ABORTED = (
    "the handler continued after an error had aborted its transaction, so nothing was committed: let the error"
    " propagate, or run the statement that may fail in a savepoint")
_LOST_WRITES = (
    "the handler caught an error inside an atomic() or begin_nested() block, which then discarded its earlier writes,"
    " so nothing was committed: give the statement that may fail a block of its own, and catch the error outside it")
_IN_TRANSACTION = (
    "the connection is already in a transaction, so the inbox cannot commit the event: end that transaction first."
    " Outside autocommit, even a SELECT begins one")


class AlreadyInTransaction(RuntimeError):
    """`Inbox.handle` was given a connection with an open transaction, which it left untouched."""


class TransactionEnded(RuntimeError):
    """The handler committed or rolled back. The event was not recorded, but later writes may have committed."""


class TransactionAborted(RuntimeError):
    """The handler caught an error that had aborted its transaction. Nothing was committed."""


class Steps(NamedTuple):
    """A SELECT without parameters for each end of the transaction. `last` has no effect in any other transaction."""

    first: str = ""
    last: str = ""
    connected: Callable[[Any], None] = lambda _: None
    """Gets the handle once that has a connection, before the first statement."""

    def opening(self) -> list[str]:
        return [_DECLARE, self.first] if self.first else [_DECLARE]

    def closing(self) -> list[str]:
        return [self.last + _IF_GUARDED, _CLOSE] if self.last else [_CLOSE]

    def opening_message(self) -> str:
        """`opening` in one round trip, for a driver that can send several statements at once."""
        return "; ".join(self.opening())

    def closing_message(self) -> str:
        return f"{_CLOSE}; {self.last}" if self.last else _CLOSE


_NO_STEPS = Steps()


def pin_session(handle: Any) -> Any:
    """Returns a copy of a scoped session that has the current session in every scope, or any other handle as it is."""
    if _is(handle, "sqlalchemy.orm", "scoped_session") or _is(handle, "sqlalchemy.ext.asyncio", "async_scoped_session"):
        from sqlalchemy.util import ScopedRegistry

        session, handle = handle(), copy(handle)
        handle.registry = ScopedRegistry(lambda: session, lambda: None)
    return handle


def run_guarded[R](handle: Any, body: Callable[[], R], steps: Steps = _NO_STEPS) -> R:
    """Runs `body` in a new transaction, and returns its result only if that transaction has committed."""
    with _explain_failure(), _transaction(handle, steps):
        return body()


async def run_guarded_async[R](handle: Any, body: Callable[[], Awaitable[R]], steps: Steps = _NO_STEPS) -> R:
    """`run_guarded` for asynchronous handles."""
    if _is(handle, "sqlalchemy.ext.asyncio", "async_scoped_session"):
        handle = handle()
    if _is(handle, "sqlalchemy.ext.asyncio", "AsyncSession", "AsyncConnection"):
        from sqlalchemy.util import await_only

        return cast(R, await handle.run_sync(run_guarded, lambda: await_only(body()), steps))

    if hasattr(handle, "is_in_transaction"):
        transaction = _asyncpg(handle, steps)
    elif _is_psycopg(handle) and iscoroutinefunction(handle.commit):
        transaction = _psycopg_async(handle, steps)
    else:
        raise TypeError(
            f"{type(handle).__name__} is not an asynchronous connection: pass a SQLAlchemy AsyncSession or"
            " AsyncConnection, or an asyncpg or psycopg 3 connection, not a pool, engine or cursor."
            " Synchronous connections need handle")

    with _explain_failure():
        async with transaction:
            return await body()


def _transaction(handle: Any, steps: Steps) -> AbstractContextManager[None]:
    if _is(handle, "sqlalchemy.orm", "scoped_session"):
        handle = handle()
    if _is(handle, "sqlalchemy.orm", "Session") or _is(handle, "sqlalchemy", "Connection"):
        return _sqlalchemy(handle, steps)
    if hasattr(handle, "in_atomic_block"):
        return _django(handle, steps)
    if hasattr(handle, "get_transaction_status") or (_is_psycopg(handle) and not iscoroutinefunction(handle.commit)):
        return _psycopg(handle, steps)

    raise TypeError(
        f"{type(handle).__name__} is not a synchronous connection: pass Django's connection, a SQLAlchemy Session or"
        " Connection, or a psycopg 3 or psycopg2 connection, not a pool, engine or cursor."
        " Asynchronous connections need handle_async")


@contextmanager
def _explain_failure() -> Iterator[None]:
    try:
        yield
    except (TransactionAborted, TransactionEnded):
        raise
    except Exception as error:
        if sqlstate(error) == "25P02":
            raise TransactionAborted(_ABORTED) from error
        if any(sqlstate(error) == code and text in str(error) for code, text in _ENDINGS):
            raise TransactionEnded(_ENDED) from error
        raise


def prepare_django(connection: Any) -> None:
    """Rejects another database, and discards a lost connection, which Django does by itself only between requests."""
    _require_postgresql(connection.vendor)
    if not connection.in_atomic_block and connection.connection is not None and connection.connection.closed:
        connection.close()


@contextmanager
def _django(connection: Any, steps: Steps) -> Iterator[None]:
    from django.db import transaction

    prepare_django(connection)
    autocommit, blocks = connection.get_autocommit(), connection.atomic_blocks
    # As with atomic(durable=True), a TestCase's own transaction does not count.
    in_test_case = blocks and all(block._from_testcase for block in blocks)
    if not in_test_case and (not autocommit or is_busy(connection.connection)):
        raise AlreadyInTransaction(_IN_TRANSACTION)

    with transaction.atomic(using=connection.alias):
        steps.connected(connection)
        _execute(connection, *steps.opening())
        with watch_django(connection) as savepoints:
            yield
        if savepoints.has_lost_writes:
            raise TransactionAborted(_LOST_WRITES)
        if connection.needs_rollback:
            raise TransactionAborted(_ABORTED)
        _execute(connection, *steps.closing())


@contextmanager
def _sqlalchemy(handle: Any, steps: Steps) -> Iterator[None]:
    from sqlalchemy import Connection

    is_session = not isinstance(handle, Connection)
    # A session joins the transaction of a Connection that it is bound to, and does not commit it.
    bind = handle.get_bind() if is_session else handle
    if handle.in_transaction() or (isinstance(bind, Connection) and bind.in_transaction()):
        raise AlreadyInTransaction(_IN_TRANSACTION)

    try:
        with handle.begin() as transaction:  # the block rejects statements after the handler's commit() or rollback()
            adapted = _adapt(handle, appends=False)  # rejects autocommit and other databases
            connection = handle.connection() if is_session else handle
            steps.connected(connection)
            for statement in steps.opening():
                connection.exec_driver_sql(statement)
            with watch_session(handle) if is_session else nullcontext() as savepoints:
                yield

            if savepoints and savepoints.has_lost_writes:
                raise TransactionAborted(_LOST_WRITES)
            if not transaction.is_active:
                failed_flush = getattr(transaction, "_rollback_exception", None)
                raise TransactionAborted(_ABORTED) if failed_flush else TransactionEnded(_ENDED)
            if is_session:
                handle.flush()
                adapted.mark_for_rollback()  # fails the commit if a before_commit hook aborts the transaction
            for statement in steps.closing():
                connection.exec_driver_sql(statement)
    finally:
        handle.rollback()  # a Connection is unusable until then if the handler's commit() has failed


@contextmanager
def _psycopg(connection: Any, steps: Steps) -> Iterator[None]:
    """For psycopg 2 and 3. Without autocommit, writes after the handler's rollback() can still be rolled back."""
    if is_busy(connection):
        raise AlreadyInTransaction(_IN_TRANSACTION)

    steps.connected(connection)
    autocommit, connection.autocommit = connection.autocommit, False
    try:
        _send(connection, steps.opening(), steps.opening_message())
        yield
        _send(connection, steps.closing(), steps.closing_message())
        connection.commit()
    finally:
        with suppress(Exception):  # the connection may be lost
            connection.rollback()
            connection.autocommit = autocommit


@asynccontextmanager
async def _psycopg_async(connection: Any, steps: Steps) -> AsyncIterator[None]:
    if is_busy(connection):
        raise AlreadyInTransaction(_IN_TRANSACTION)

    steps.connected(connection)
    autocommit = connection.autocommit
    await connection.set_autocommit(False)

    try:
        for statement in steps.opening() if connection.pgconn.pipeline_status else [steps.opening_message()]:
            await connection.execute(statement, prepare=False)
        yield
        if connection.pgconn.pipeline_status:  # it takes only single statements, and commit() reports their errors
            for statement in steps.closing():
                await connection.execute(statement)
            await connection.commit()
        else:  # one message, so that a task which the handler left running cannot abort the transaction in between
            await connection.execute(f"{steps.closing_message()}; COMMIT", prepare=False)
    finally:
        with suppress(Exception):
            await connection.rollback()
            await connection.set_autocommit(autocommit)


@asynccontextmanager
async def _asyncpg(connection: Any, steps: Steps) -> AsyncIterator[None]:
    if connection.is_in_transaction():
        raise AlreadyInTransaction(_IN_TRANSACTION)

    steps.connected(connection)
    async with connection.transaction():
        await connection.execute(steps.opening_message())
        yield
        await connection.execute(steps.closing_message())


def is_busy(connection: Any) -> bool:
    """Whether libpq reports PQTRANS_ACTIVE, PQTRANS_INTRANS or PQTRANS_INERROR."""
    return connection.info.transaction_status in (1, 2, 3)


def _send(connection: Any, statements: list[str], message: str) -> None:
    """Sends the statements as one message, unless psycopg 3 is in pipeline mode."""
    if not _is_psycopg(connection):
        _execute(connection, message)
    elif len(statements) == 1 or connection.pgconn.pipeline_status:
        _execute(connection, *statements)
    else:
        connection.execute(message, prepare=False)


def _execute(connection: Any, *statements: str) -> None:
    with connection.cursor() as cursor:
        for statement in statements:
            cursor.execute(statement)
