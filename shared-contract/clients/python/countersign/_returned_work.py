"""Finishes or rejects the work that a handler returns, such as a list of coroutines."""

import asyncio
import inspect
import logging
from collections import deque
from collections.abc import Iterable, Iterator, ValuesView
from concurrent import futures
from functools import partial
from itertools import chain, starmap
from typing import Any

from ._transactions import _is, run, run_async, to_boolean

_NOT_RUN = (
    "the handler returned a coroutine, generator, function or statement instead of running it, so nothing was"
    " committed: run it in the handler. An asynchronous handler needs handle_async or run_async")
_STILL_PENDING = (
    "a handler returned a task, future or coroutine that is still pending after ten seconds, and its transaction stays"
    " open until that ends; if the work is meant to outlive the transaction, do not return it")
_WARN_AFTER_SECONDS = 10
_HAS_WRITTEN = (
    "SELECT EXISTS (SELECT FROM pg_catalog.pg_locks JOIN pg_catalog.pg_class ON oid = relation"
    " WHERE pid = pg_catalog.pg_backend_pid() AND mode = 'RowExclusiveLock' AND relkind <> 'i'"
    " AND relname !~ '^inbox_receipt')")
_ITERABLES = list, tuple, set, frozenset, deque, ValuesView, map, filter, zip, enumerate, chain, starmap

_log = logging.getLogger("countersign")


def finish(connection: Any, result: object) -> None:
    """Waits for the futures in a handler's result, and raises `TypeError` for work that has not run.

    `connection` is None for a handler outside a transaction, whose writes cannot be seen.
    """
    if _is_unstarted_generator(result):
        raise TypeError(_NOT_RUN)
    search = _Search(connection)

    def visit(value: object) -> None:
        for item in search.work_in(value):
            if isinstance(item, futures.Future):
                visit(_wait_for(item))
            elif not _has_finished(item):
                raise TypeError(_NOT_RUN)

    visit(result)
    if search.needs_write and connection is not None:
        _require_write(run(connection, lambda: (_HAS_WRITTEN, []), lambda _: None))


async def finish_async(connection: Any, result: object) -> None:
    """`finish`, which also runs coroutines. They run one after another, because they share a connection."""
    search = _Search(connection)

    async def visit(value: object) -> None:
        for item in search.work_in(value):
            if isinstance(item, futures.Future) or asyncio.isfuture(item):
                await visit(await asyncio.wrap_future(item))
            elif inspect.isasyncgen(item):
                async for member in item:
                    await visit(member)
            elif not inspect.iscoroutine(item):
                search.needs_write = True  # another awaitable does not show whether it has run
            elif not _has_finished(item):
                await visit(await next((task for task in asyncio.all_tasks() if task.get_coro() is item), item))

    warning = asyncio.get_running_loop().call_later(_WARN_AFTER_SECONDS, _log.warning, _STILL_PENDING)
    try:
        await visit(result)
    finally:
        warning.cancel()

    if search.needs_write and connection is not None:
        _require_write(await run_async(connection, lambda: (_HAS_WRITTEN, []), lambda _: None))


class _Search:
    """Searches one result. That can be large or deep, so each type of data is examined once, and nothing recurses."""

    def __init__(self, connection: object) -> None:
        # The result holds something that may not have run, which is an error only if the handler wrote nothing.
        self.needs_write = False
        self._seen = {id(connection): connection}
        self._data_types: set[type] = set()

    def work_in(self, result: object) -> Iterator[Any]:
        """Yields the futures, awaitables and asynchronous generators in standard collections and lazy iterators.

        Cursors and query sets stay unread.
        """
        stack: list[Iterator[Any]] = [iter([result])]
        while stack:
            for value in stack[-1]:
                if type(value) in self._data_types or self._is_plain_row(value) or id(value) in self._seen:
                    continue

                self._seen[id(value)] = value
                if (members := _members(value)) is not None:
                    stack.append(iter(members))
                    break

                if isinstance(value, futures.Future) or inspect.isawaitable(value) or inspect.isasyncgen(value):
                    yield value
                elif _is_deferred(value):
                    self.needs_write = True
                else:
                    self._data_types.add(type(value))
            else:
                stack.pop()

    def _is_plain_row(self, value: object) -> bool:
        if isinstance(value, (dict, frozendict)):
            return self._data_types.issuperset(map(type, value.values()))
        return isinstance(value, (list, tuple)) and self._data_types.issuperset(map(type, value))


def _members(value: object) -> Iterable[object] | None:
    if isinstance(value, (dict, frozendict)):
        return value.values()
    if isinstance(value, _ITERABLES) or (inspect.isgenerator(value) and not _is_unstarted_generator(value)):
        return value
    return None


def _wait_for(future: futures.Future[object]) -> object:
    try:
        future.exception(_WARN_AFTER_SECONDS)
    except futures.TimeoutError:
        _log.warning(_STILL_PENDING)
    return future.result()


def _is_unstarted_generator(value: object) -> bool:
    return (
        inspect.isgenerator(value) and inspect.getgeneratorstate(value) == inspect.GEN_CREATED
        and not value.__qualname__.startswith("Executor.map."))  # whose work has started


def _has_finished(work: Any) -> bool:
    if inspect.iscoroutine(work):
        return inspect.getcoroutinestate(work) == inspect.CORO_CLOSED
    return work.done() if asyncio.isfuture(work) else inspect.isasyncgen(work) and work.ag_frame is None


def _is_deferred(value: object) -> bool:
    """Whether the value is work that `handle` never runs."""
    is_function = inspect.isroutine(value) or isinstance(value, partial)
    return is_function or _is_unstarted_generator(value) or _is(value, "sqlalchemy", "Executable")


def _require_write(has_written: object) -> None:
    if not to_boolean(has_written):
        raise TypeError(_NOT_RUN)
