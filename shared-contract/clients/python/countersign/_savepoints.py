"""Detects a savepoint that a framework rolls back without raising, because the handler caught an error inside it."""

import re
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, NamedTuple

_SAVEPOINT = re.compile(r'(ROLLBACK TO )?SAVEPOINT "?(\w+)')
_WRITE = re.compile(
    r"^\s*(call|create|do|truncate)\b|\b(insert\s+into|delete\s+from|merge\s+into|update\s+(\S+\s+){1,4}set)\b"
    r"|\bcountersign\.(append|schedule|cancel)", re.IGNORECASE)


class _Start(NamedTuple):
    writes: int
    has_lost_writes: bool
    handling: BaseException | None  # the block may itself be inside an `except` clause


class Savepoints:
    """Follows the statements of one transaction."""

    def __init__(self, current_error: Callable[[], BaseException | None] = lambda: sys.exc_info()[1]) -> None:
        self.has_lost_writes = False
        self._current_error = current_error
        self._writes = 0
        self._starts: dict[str, _Start] = {}
        self._discarded: _Start | None = None

    def record(self, sql: str, rows: int) -> str | None:
        """Notes a successful statement. If that rolled back to a savepoint, returns the savepoint's name."""
        if not (statement := _SAVEPOINT.match(sql)):
            self._writes += bool(self._starts and rows and _WRITE.search(sql))
        elif not statement[1]:
            self._starts[statement[2]] = _Start(self._writes, self.has_lost_writes, self._current_error())
        elif start := self._starts.get(statement[2]):
            has_changed = self._writes > start.writes or self.has_lost_writes != start.has_lost_writes
            self._discarded = start if has_changed else None
            self._writes, self.has_lost_writes = start.writes, start.has_lost_writes
            return statement[2]
        return None

    def end_block(self, *, rollback_requested: bool) -> None:
        """Judges the last rollback as its block exits. An exception that leaves the block informs the handler."""
        if start := self._discarded:
            is_silent = not rollback_requested and self._current_error() is start.handling
            self.has_lost_writes = start.has_lost_writes or is_silent


@contextmanager
def watch_django(connection: Any) -> Iterator[Savepoints]:
    savepoints, original = Savepoints(), connection.set_rollback
    blocks: set[str | None] = set()  # the savepoints of atomic(), as opposed to those of savepoint()
    requested = False

    def set_rollback(rollback: bool) -> None:
        nonlocal requested
        original(rollback)
        requested = rollback

    def observe(execute: Callable[..., Any], sql: object, parameters: Any, many: bool, context: dict[str, Any]) -> Any:
        nonlocal requested
        result = execute(sql, parameters, many, context)
        blocks.update(connection.savepoint_ids)
        if name := savepoints.record(str(sql), context["cursor"].rowcount):
            savepoints.end_block(rollback_requested=requested or name not in blocks)
            requested = False
        return result

    connection.set_rollback = set_rollback  # on this thread's connection only
    try:
        with connection.execute_wrapper(observe):
            yield savepoints
    finally:
        connection.set_rollback = original


@contextmanager
def watch_session(session: Any) -> Iterator[Savepoints]:
    """For SQLAlchemy, where a failed flush rolls back at once, and the `begin_nested()` block exits later."""
    from sqlalchemy import event
    from sqlalchemy.util import await_only

    async def error_of_task() -> BaseException | None:
        return sys.exc_info()[1]

    def current_error() -> BaseException | None:
        """The listeners' greenlet has an exception state of its own, which only code under `run_sync` shares."""
        error = sys.exc_info()[1]
        return await_only(error_of_task()) if error is None else error

    connection = session.connection()
    savepoints = Savepoints(current_error) if connection.dialect.is_async else Savepoints()

    def observe(_connection: object, cursor: Any, sql: str, *_: object) -> None:
        savepoints.record(sql, cursor.rowcount)

    def end(transaction: Any, rollback_requested: bool) -> None:
        if transaction.nested and getattr(transaction, "_rollback_exception", None):
            savepoints.end_block(rollback_requested=rollback_requested)

    listeners: list[tuple[Any, str, Callable[..., None]]] = [
        (connection, "after_cursor_execute", observe),
        (session, "after_transaction_end", lambda _, transaction: end(transaction, False)),
        (session, "after_soft_rollback", lambda _, transaction: end(transaction, True)),  # follows it for rollback()
    ]
    with ExitStack() as stack:
        for listener in listeners:
            event.listen(*listener)
            stack.callback(event.remove, *listener)
        yield savepoints
