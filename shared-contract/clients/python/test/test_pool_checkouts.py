"""A failed handler's task may use that handler's connection only while it has borrowed it from psycopg's pool."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

import pytest
from psycopg import AsyncConnection
from psycopg_pool import AsyncConnectionPool
from test_handlers import EVENT, Query, inbox

from countersign import TransactionEnded

Task = Callable[[AsyncConnectionPool, AsyncConnection], Awaitable[None]]
ORDERS = "SELECT id FROM orders ORDER BY id"


async def write(connection: AsyncConnection, order: str) -> None:
    await connection.execute("INSERT INTO orders VALUES (%s, 1)", [order])


async def fail_and_leave(url: str, *tasks: Task, uses_inbox: bool = True) -> None:
    """Runs a handler that starts the tasks and fails, on a pool with one connection. Then waits for the tasks."""
    async def handler(connection: AsyncConnection, _: object) -> None:
        running.extend(asyncio.create_task(task(pool, connection)) for task in tasks)
        await write(connection, "undone")
        raise LookupError

    running: list[asyncio.Task[None]] = []
    async with AsyncConnectionPool(url, min_size=1, open=False, check=AsyncConnectionPool.check_connection) as pool:
        for _ in range(2):  # the second handler's own checkout is observed too
            with pytest.raises(LookupError):
                async with pool.connection() as connection:
                    await connection.execute("DELETE FROM orders; COMMIT")
                    await (inbox.handle_async(connection, EVENT, handler) if uses_inbox else handler(connection, EVENT))
            await asyncio.gather(*running)


async def borrow(pool: AsyncConnectionPool, _: AsyncConnection) -> None:
    async with pool.connection() as connection:
        await asyncio.gather(*map(partial(write, connection), "ab"))


async def borrow_with_a_timeout(pool: AsyncConnectionPool, _: AsyncConnection) -> None:
    connection = await asyncio.wait_for(pool.getconn(), 90)
    await write(connection, "a")
    await connection.commit()
    await pool.putconn(connection)


@pytest.mark.parametrize("task", [borrow, borrow_with_a_timeout])
def test_a_task_borrows_as_it_would_without_countersign(url: str, query: Query, task: Task) -> None:
    asyncio.run(fail_and_leave(url, task, uses_inbox=False))
    expected = query(ORDERS)

    asyncio.run(fail_and_leave(url, task))

    assert query(ORDERS) == expected != []


def test_a_checkout_serves_only_its_own_task_and_only_until_it_ends(url: str, query: Query) -> None:
    turns: asyncio.Queue[None] = asyncio.Queue()

    async def borrower(pool: AsyncConnectionPool, stale: AsyncConnection) -> None:
        async with pool.connection() as connection:
            turns.put_nowait(None)
            await turns.join()
            await write(connection, "borrowed")

        with pytest.raises(TransactionEnded):
            await write(stale, "returned")

    async def sibling(_: AsyncConnectionPool, stale: AsyncConnection) -> None:
        await turns.get()
        try:
            with pytest.raises(TransactionEnded):
                await write(stale, "late")
        finally:
            turns.task_done()

    asyncio.run(fail_and_leave(url, borrower, sibling))

    assert query(ORDERS) == ["borrowed"]
