"""A forgotten `await` of an append fails the commit, and the correct programs near it still commit."""

import asyncio
import gc
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from inspect import iscoroutinefunction
from typing import Any

import asyncpg
import psycopg
import pytest
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from countersign import AppendNotAwaited, NewEvent

from frameworks import EVENT_TOTALS, outbox, sqlalchemy_url

Query = Callable[..., list[Any]]
ERRORS = {
    "session": AppendNotAwaited, "core": AppendNotAwaited, "asyncpg": asyncpg.InterfaceError,
    "psycopg": psycopg.OperationalError}
EVENT = "shop.order.placed", "a", None, {"total": 1}
pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")


class Database:
    def __init__(self, handle: Any) -> None:
        self.handle, self.is_sqlalchemy = handle, hasattr(handle, "run_sync")

    def append(self) -> Awaitable[str]:
        return outbox.append_async(self.handle, *EVENT, version=2)

    @asynccontextmanager
    async def ordering(self, order: str = "a") -> AsyncIterator[None]:
        """A transaction that inserts an order."""
        sql = f"INSERT INTO orders VALUES ('{order}', 1)"
        async with self.handle.begin() if self.is_sqlalchemy else self.handle.transaction():
            await self.handle.execute(text(sql) if self.is_sqlalchemy else sql)
            yield


def run(kind: str, url: str, program: Callable[[Database], Awaitable[None]]) -> None:
    async def main() -> None:
        engine = create_async_engine(sqlalchemy_url(url, "asyncpg"))
        handle = await {
            "session": lambda: AsyncSession(engine).__aenter__(), "core": engine.connect,
            "asyncpg": lambda: asyncpg.connect(url), "psycopg": lambda: psycopg.AsyncConnection.connect(url)}[kind]()
        try:
            await program(Database(handle))
        finally:
            await handle.close()
            await engine.dispose()

    asyncio.run(main())


@pytest.mark.parametrize("kind", ERRORS)
def test_a_forgotten_await_fails_the_commit(
    kind: str, url: str, query: Query, caplog: pytest.LogCaptureFixture,
) -> None:
    async def program(database: Database) -> None:
        async with database.ordering():
            database.append()

    with pytest.raises(ERRORS[kind]) as raised:
        run(kind, url, program)
    assert query("SELECT id FROM orders") == []
    assert "append_async was called without await" in f"{raised.value} {caplog.text}"


def test_every_append_is_watched_and_the_session_stays_usable(url: str, query: Query) -> None:
    now, (contract, aggregate, _, payload) = datetime.now(UTC), EVENT

    async def program(database: Database) -> None:
        for forget in (
            lambda: outbox.append_many_async(database.handle, [NewEvent(*EVENT)]),
            lambda: outbox.schedule_async(database.handle, now, contract, aggregate, payload),
            lambda: outbox.schedule_by_key_async(database.handle, "key", now, contract, aggregate, payload),
        ):
            with pytest.raises(AppendNotAwaited):
                async with database.ordering():
                    forget()
        async with database.ordering("b"):
            await database.append()

    run("session", url, program)
    assert (query("SELECT id FROM orders"), query(EVENT_TOTALS)) == (["b"], [1])
    assert iscoroutinefunction(outbox.append_async)


@pytest.mark.parametrize("kind", ERRORS)
def test_correct_programs_commit(kind: str, url: str, query: Query) -> None:
    async def program(database: Database) -> None:
        async with database.ordering("awaited"):
            await database.append()
        async with database.ordering("task"):
            await asyncio.create_task(database.append())
        async with database.ordering("gathered"):
            await asyncio.gather(database.append())
        async with database.ordering("limited"):
            await asyncio.wait_for(database.append(), 60)
        async with database.ordering("group"), asyncio.TaskGroup() as group:
            group.create_task(database.append())

        async with database.ordering("listed"):
            for pending in [database.append(), database.append()]:
                gc.collect(0)
                await pending
        async with database.ordering("closed on purpose"):
            database.append().close()
        async with database.ordering("cancelled before its start"):
            (task := asyncio.create_task(database.append())).cancel()
            await asyncio.wait([task])
            del task

        async with database.ordering("prepared"):
            kept, unused = database.append(), database.append()
        async with database.ordering("awaited in a later transaction"):
            await kept
        async with database.ordering("unused, and discarded in a later transaction"):
            await asyncio.sleep(0)
            del unused

    run(kind, url, program)
    assert (len(query("SELECT id FROM orders")), len(query(EVENT_TOTALS))) == (11, 8)
