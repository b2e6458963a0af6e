"""Finishes or rejects the work that a handler returns, such as a list of coroutines."""

import asyncio
import inspect
from collections import deque
from collections.abc import Iterator, ValuesView
from concurrent.futures import Future
from functools import partial
from itertools import chain, starmap
from typing import Any

from ._transactions import _is, run, run_async, to_boolean

_NOT_RUN = (
    "the handler returned a coroutine, generator, function or statement instead of running it, so nothing was"
    " committed: run it in the handler. An asynchronous handler needs handle_async")
_HAS_WRITTEN = (
    "SELECT EXISTS (SELECT FROM pg_catalog.pg_locks JOIN pg_catalog.pg_class ON oid = relation"
    " WHERE pid = pg_catalog.pg_backend_pid() AND mode = 'RowExclusiveLock' AND relkind <> 'i'"
    " AND relname !~ '^inbox_receipt')")
_ITERABLES = list, tuple, set, frozenset, deque, ValuesView, map, filter, zip, enumerate, chain, starmap


def finish(connection: Any, result: object) -> None:
    """Waits for the futures in a handler's result, and raises `TypeError` for work that has not run."""
    seen: dict[int, object] = {}

    def visit(value: object) -> None:
        for item in _leaves(value, seen):
            if isinstance(item, Future):
                visit(item.result())
            elif (inspect.isawaitable(item) or inspect.isasyncgen(item)) and not _has_finished(item):
                raise TypeError(_NOT_RUN)

    visit(result)
    if any(map(_is_deferred, seen.values())):
        _require_write(run(connection, lambda: (_HAS_WRITTEN, []), lambda _: None))


async def finish_async(connection: Any, result: object) -> None:
    """`finish`, which also runs coroutines. They run one after another, because they share a connection."""
    seen: dict[int, object] = {id(connection): None}

    async def visit(value: object) -> None:
        for item in _leaves(value, seen):
            if isinstance(item, Future) or asyncio.isfuture(item):
                await visit(await asyncio.wrap_future(item))
            elif inspect.iscoroutine(item) and not _has_finished(item):
                await visit(await next((task for task in asyncio.all_tasks() if task.get_coro() is item), item))
            elif inspect.isasyncgen(item):
                async for member in item:
                    await visit(member)

    await visit(result)
    if any(map(_is_deferred, seen.values())):
        _require_write(await run_async(connection, lambda: (_HAS_WRITTEN, []), lambda _: None))


def _leaves(value: Any, seen: dict[int, object]) -> Iterator[Any]:
    """Flattens the standard collections, and runs lazy iterators to their end. Cursors and query sets stay unread."""
    if id(value) in seen:
        return

    seen[id(value)] = value
    is_unstarted = inspect.isgenerator(value) and inspect.getgeneratorstate(value) == inspect.GEN_CREATED
    if is_unstarted and not value.__qualname__.startswith("Executor.map."):  # whose work has started
        raise TypeError(_NOT_RUN)

    if isinstance(value, (dict, *_ITERABLES)) or inspect.isgenerator(value):
        for member in value.values() if isinstance(value, dict) else value:
            yield from _leaves(member, seen)
    else:
        yield value


def _has_finished(work: Any) -> bool:
    if inspect.iscoroutine(work):
        return inspect.getcoroutinestate(work) == inspect.CORO_CLOSED
    return work.done() if asyncio.isfuture(work) else inspect.isasyncgen(work) and work.ag_frame is None


def _is_deferred(value: object) -> bool:
    """Whether the value is work that does not show whether it has run."""
    if inspect.isawaitable(value):
        return not inspect.iscoroutine(value) and not asyncio.isfuture(value)
    return inspect.isroutine(value) or isinstance(value, partial) or _is(value, "sqlalchemy", "Executable")


def _require_write(has_written: object) -> None:
    if not to_boolean(has_written):
        raise TypeError(_NOT_RUN)
