"""Lets an idle worker wait for the notification of an offer, on a connection of psycopg 3, Django or asyncpg."""

import asyncio
import selectors
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from ._connections import driver_connection, fetch_alone, fetch_alone_async, in_autocommit, in_autocommit_async
from ._jobs import SWEEP_SECONDS, Job
from ._transactions import _is, _is_psycopg

LONGEST_WAIT = 1.0
"""A notification is only a hint, so an idle worker also claims after this many seconds."""

NO_REQUESTS = "[]"
_LISTEN = "SELECT countersign.listen_for_requests(%s::text, %s::bigint)"


class Waker:
    """`claim_or_wait` and its asynchronous twin are the `use` of a job.

    They listen, claim once more, and wait if that found nothing. They return the claim's result, or None if the worker
    must poll. The connection then no longer listens, or is closed.
    """

    def __init__(
        self, subscription: str, connect: Callable[[], Any], claim: tuple[str, list[Any]],
        is_stopping: Callable[[], bool],
    ) -> None:
        self.is_possible = True  # until the driver, the pool's size or a pooler has ruled it out
        self._subscription, self._claim, self._is_stopping = subscription, claim, is_stopping
        self._pool = getattr(connect, "__self__", None)
        self._channel: str | None = None

    def claim_or_wait(self, job: Job, handle: Any) -> str | None:
        with in_autocommit(handle) as (connection, execute):
            driver = driver_connection(connection)
            if not self._may_keep(driver, _is_psycopg(driver) and not _is(connection, "sqlalchemy", "Connection")):
                return None

            with self._intercept(driver.pgconn) as received:
                listen = [self._subscription, driver.info.backend_pid]
                if not self._accept(fetch_alone(handle, _LISTEN, listen, job.connected)):
                    return None

                try:
                    requests: str = fetch_alone(handle, *self._claim, job.connected)
                    if requests == NO_REQUESTS and not received:
                        self._wait(driver.fileno())
                    return requests
                finally:
                    try:
                        execute(f"UNLISTEN {self._channel}", [])
                    except Exception:  # noqa: BLE001 (the claimed requests must still run)
                        driver.close()

    async def claim_or_wait_async(self, job: Job, handle: Any) -> str | None:
        is_asyncpg = hasattr(handle, "is_in_transaction")
        if not self._may_keep(handle, is_asyncpg or _is_psycopg(handle)):
            return None
        return await (self._on_asyncpg if is_asyncpg else self._on_psycopg)(job, handle)

    async def _on_asyncpg(self, job: Job, connection: Any) -> str | None:
        def wake(*_: object) -> None:
            woken.set()

        listen = [self._subscription, connection.get_server_pid()]
        if not self._accept(await fetch_alone_async(connection, _LISTEN, listen, job.connected)):
            return None

        woken, driver = asyncio.Event(), driver_connection(connection)
        requests: str | None = None
        try:
            driver.add_termination_listener(wake)
            await connection.add_listener(self._channel, wake)
            requests = await fetch_alone_async(connection, *self._claim, job.connected)
            if requests == NO_REQUESTS:
                await self._wait_async(woken)
            await connection.remove_listener(self._channel, wake)  # runs UNLISTEN
        except BaseException as error:
            driver.terminate()
            if requests is None or not isinstance(error, Exception):  # claimed requests must still run
                raise
        finally:
            driver.remove_termination_listener(wake)
        return requests

    async def _on_psycopg(self, job: Job, connection: Any) -> str | None:
        with self._intercept(connection.pgconn) as received:
            listen = [self._subscription, connection.info.backend_pid]
            if not self._accept(await fetch_alone_async(connection, _LISTEN, listen, job.connected)):
                return None

            try:
                requests: str = await fetch_alone_async(connection, *self._claim, job.connected)
                if requests == NO_REQUESTS and not received:
                    with _on_input(connection.fileno()) as woken:
                        await self._wait_async(woken)
                return requests
            finally:
                try:
                    async with in_autocommit_async(connection) as execute:
                        await execute(f"UNLISTEN {self._channel}", [])
                except Exception:  # noqa: BLE001 (the claimed requests must still run)
                    await connection.close()

    def _may_keep(self, driver: Any, can_wait: bool) -> bool:
        """The pool's last connection is left to the application and to other workers."""
        most, in_use = _usage(getattr(driver, "_pool", self._pool))
        self.is_possible = can_wait and most != 1
        return self.is_possible and (not most or in_use < most)

    def _accept(self, channel: str | None) -> bool:
        self._channel, self.is_possible = channel, channel is not None
        return self.is_possible

    @contextmanager
    def _intercept(self, pgconn: Any) -> Iterator[list[Any]]:
        """Yields the notifications that psycopg reads in the block, and afterwards passes on the application's own.

        `Connection.notifies` would consume those too.
        """
        received: list[Any] = []
        deliver, pgconn.notify_handler = pgconn.notify_handler, received.append
        try:
            yield received
        finally:
            pgconn.notify_handler = deliver
            for notification in received:
                if notification.relname.decode(errors="replace") != self._channel:
                    deliver(notification)

    def _wait(self, socket: int) -> None:
        """Any input ends the wait. The next statement reads it."""
        with selectors.DefaultSelector() as selector:
            selector.register(socket, selectors.EVENT_READ)
            for seconds in self._intervals():
                if selector.select(seconds):
                    return

    async def _wait_async(self, woken: asyncio.Event) -> None:
        for seconds in self._intervals():
            with suppress(TimeoutError):
                await asyncio.wait_for(woken.wait(), seconds)
                return

    def _intervals(self) -> Iterator[float]:
        """Divides the longest wait, so that a stop is noticed."""
        deadline = time.monotonic() + LONGEST_WAIT
        while not self._is_stopping() and (left := deadline - time.monotonic()) > 0:
            yield min(left, SWEEP_SECONDS)


@contextmanager
def _on_input(socket: int) -> Iterator[asyncio.Event]:
    loop, has_input = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(socket, has_input.set)
    try:
        yield has_input
    finally:
        loop.remove_reader(socket)


def _usage(pool: Any) -> tuple[int, int]:
    """The most connections of a pool, which is 0 without a known limit, and the number in use."""
    if _is(pool, "psycopg_pool.base", "BasePool"):
        stats = pool.get_stats()
        return stats["pool_max"], stats["pool_size"] - stats["pool_available"]
    if _is(pool, "asyncpg", "Pool"):
        return pool.get_max_size(), pool.get_size() - pool.get_idle_size()
    return 0, 0
