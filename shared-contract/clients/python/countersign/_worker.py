"""Claims a subscription's requests, and runs each one's handler in a transaction that also finishes the request.

A worker never holds two connections for one request, or one between claims, so it works with a pool of any size.
"""

# ruff: noqa: BLE001 (a worker outlives every error of a handler or of the database)

import asyncio
import logging
import re
import threading
import time
import traceback
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from queue import SimpleQueue
from typing import Any

from ._connections import disconnector, fetch_alone, fetch_alone_async
from ._event import Event
from ._failures import is_permanent_failure
from ._fence import fenced
from ._guard import Steps, pin_session, run_guarded, run_guarded_async
from ._handler_check import HandlerCheck
from ._handlers import HandlerSet
from ._hints import setup_hint, with_note
from ._returned_work import finish, finish_async
from ._side_writes import rejecting_side_writes, rejecting_side_writes_async
from ._transactions import sqlstate

_CLAIM = "SELECT token::text, seconds, body FROM countersign.claim_requests(%s::text, %s::text[], %s::integer)"
_FAIL = "SELECT countersign.fail_request(%s::text::uuid, %s::boolean, %s::text)::text"
_WITHDRAWN = "CS022"
_MAX_ERROR_CHARACTERS = 512
_SHORTEST_SLEEP, _LONGEST_SLEEP, _LONGEST_BACKOFF = 0.001, 0.1, 2.0

_log = logging.getLogger("countersign")


class _Request:
    """One claimed attempt to apply an event."""

    def __init__(self, subscription: str, token: str, seconds: float, body: bytes) -> None:
        self.deadline = time.monotonic() + seconds
        self.is_overdue = False
        self.disconnect: Callable[[], bool] | None = None  # set from the handler's start to the transaction's end
        self.checkout = ExitStack()
        # The token is a UUID from the database. Without parameters, the steps can share a message with the guard.
        self.steps = Steps(*(f"SELECT countersign.{step}_request('{token}')::text" for step in ("start", "finish")))
        self._subscription, self._token, self._body = subscription, token, body
        self._subject = "an event"

    def parse(self) -> Event:
        event = Event.from_webhook(self._body)
        self._subject = f"event {event.id!r}"
        return event

    def abandon(self) -> bool:
        """Returns whether to give the connection back. It records no failure, because `serve` counts the timeout."""
        self.is_overdue = True
        self.warn("exceeded the subscription's timeout; closing its connection")
        return self.disconnect is not None and self.disconnect()

    def failure(self, error: BaseException) -> list[Any] | None:
        """Logs the error without its message, which may quote the payload. Returns `_FAIL`'s parameters, or None."""
        if self.is_overdue:
            return None
        if sqlstate(error) == _WITHDRAWN:
            self.warn("was rolled back, because its request expired or was withdrawn")
            return None

        self.warn(f"failed with {_kind(error)}\n{''.join(traceback.format_tb(error.__traceback__)).rstrip()}")
        text = f"{type(error).__name__}: {error}"[:_MAX_ERROR_CHARACTERS]
        return [self._token, is_permanent_failure(error), re.sub(r"[\0\ud800-\udfff]", "\ufffd", text)]

    def warn_unreported(self, error: Exception) -> None:
        self.warn(f"will be retried after its timeout, because recording its failure raised {_kind(error)}")

    def warn(self, problem: str) -> None:
        _log.warning("worker %s: %s %s", self._subscription, self._subject, problem)


class _Worker:
    """Decides what to claim, and when."""

    def __init__(self, subscription: str, connect: Callable[[], Any], handler: Any, concurrency: int) -> None:
        if not callable(connect):
            raise TypeError("connect must be a function that lends a connection, such as pool.connection")
        if concurrency < 1:
            raise ValueError("concurrency must be at least 1")

        self._subscription, self._connect, self._concurrency = subscription, connect, concurrency
        self._handler = HandlerSet(handler) if isinstance(handler, Mapping) else handler
        if not callable(self._handler):
            raise TypeError("expected a handler, or a mapping from event types and contract names to handlers")

        self._contracts = sorted(self._handler.contracts) if isinstance(self._handler, HandlerSet) else ["*"]
        self._check = HandlerCheck(handler)
        self._running: set[Any] = set()
        self._active_at = self._retry_at = time.monotonic()
        self._failures = 0

    def _next_claim(self) -> list[Any] | None:
        """`_CLAIM`'s parameters, or None if there is no free slot or the last claim has just failed."""
        free = self._concurrency - len(self._running)
        return [self._subscription, self._contracts, free] if free and time.monotonic() >= self._retry_at else None

    def _claimed(self, rows: list[Any]) -> list[_Request]:
        self._failures = 0
        if rows:
            self._active_at = time.monotonic()
        return [_Request(self._subscription, *row) for row in rows]

    def _claim_failed(self, error: Exception) -> None:
        """Raises an error that no retry can fix."""
        hint = setup_hint(sqlstate(error), _CLAIM)
        if hint or isinstance(error, TypeError):
            raise with_note(error, hint)

        self._failures += 1
        self._retry_at = time.monotonic() + min(self._failures * _LONGEST_SLEEP, _LONGEST_BACKOFF)
        _log.warning("worker %s: cannot claim requests, and will try again: %r", self._subscription, error)

    def _sleep_seconds(self) -> float:
        return min(max((time.monotonic() - self._active_at) / 4, _SHORTEST_SLEEP), _LONGEST_SLEEP)

    def _free(self, slot: object, wake: threading.Event | asyncio.Event) -> None:
        self._running.discard(slot)
        self._active_at = time.monotonic()
        wake.set()


class ThreadWorker(_Worker):
    """Its threads are reused, because Django has a connection for each. As daemons, hung ones cannot block an exit."""

    def __init__(self, subscription: str, connect: Callable[[], Any], handler: Any, concurrency: int) -> None:
        super().__init__(subscription, connect, handler, concurrency)
        self._queue: SimpleQueue[_Request | None] = SimpleQueue()
        self._wake, self._ended = threading.Event(), threading.Event()
        self._lock = threading.Lock()  # decides whether a request's thread or the watchdog returns its connection

    def run(self, stop: threading.Event) -> None:
        self._check.read_published(lambda sql, parameters: self._fetch(sql, parameters)[0][0])
        self._check.finish(requires_contracts=False)

        for target in [self._watch, *[self._work] * self._concurrency]:
            _start_thread(target)

        try:
            while not stop.is_set():  # `stop.wait` could deadlock with a signal handler that calls `stop.set`
                self._wake.clear()
                for request in self._claim():
                    self._running.add(request)
                    self._queue.put(request)
                self._wake.wait(self._sleep_seconds())
        finally:
            while self._running:
                time.sleep(_SHORTEST_SLEEP)
            self._ended.set()
            for _ in range(self._concurrency):
                self._queue.put(None)

    def _claim(self) -> list[_Request]:
        try:
            if parameters := self._next_claim():
                return self._claimed(self._fetch(_CLAIM, parameters))
        except Exception as error:
            self._claim_failed(error)
        return []

    def _fetch(self, sql: str, parameters: list[Any]) -> list[Any]:
        with self._connect() as connection:
            return fetch_alone(connection, sql, parameters)

    def _work(self) -> None:
        while request := self._queue.get():
            try:
                self._apply(request)
            except BaseException as error:  # includes a handler's sys.exit()
                try:
                    if parameters := request.failure(error):
                        self._fetch(_FAIL, parameters)
                except Exception as cause:
                    request.warn_unreported(cause)

            with self._lock:
                if request.is_overdue:
                    return  # another thread has taken this one's place
                self._free(request, self._wake)

    def _apply(self, request: _Request) -> None:
        event = request.parse()

        def apply() -> bool:
            request.disconnect = disconnector(connection)
            with rejecting_side_writes(connection):
                finish(connection, self._handler(connection, event))
            return True

        with ExitStack() as checkout:
            connection = pin_session(request.checkout.enter_context(self._connect()))
            try:
                run_guarded(connection, apply, request.steps)
            finally:
                checkout.push(self._take_checkout(request))

    def _take_checkout(self, request: _Request) -> ExitStack:
        with self._lock:
            request.disconnect = None
            return request.checkout.pop_all()

    def _watch(self) -> None:
        """It is a thread of its own, because a claim may be waiting for the connection of a hung handler."""
        while not self._ended.wait(_LONGEST_SLEEP):
            with self._lock:
                for request in list(self._running):
                    if request.deadline < time.monotonic():
                        if request.abandon():
                            _start_thread(self._release, request)
                        _start_thread(self._work)
                        self._free(request, self._wake)

    def _release(self, request: _Request) -> None:
        """Gives a hung handler's closed connection back, so that the pool can replace it."""
        time.sleep(_LONGEST_SLEEP)  # a handler that was waiting for the database fails, and does this itself
        with suppress(Exception), self._take_checkout(request):
            raise TimeoutError  # the context manager must not commit


class AsyncWorker(_Worker):
    async def run(self, stop: asyncio.Event) -> None:
        async def fetch_value(sql: str, parameters: list[Any]) -> Any:
            return (await self._fetch(sql, parameters))[0][0]

        await self._check.read_published_async(fetch_value)
        self._check.finish(requires_contracts=False)

        wake = asyncio.Event()
        try:
            while not stop.is_set():
                wake.clear()
                for request in await self._claim():
                    self._running.add(task := asyncio.create_task(self._supervise(request)))
                    task.add_done_callback(lambda slot: self._free(slot, wake))

                timer = asyncio.get_running_loop().call_later(self._sleep_seconds(), wake.set)
                await wake.wait()
                timer.cancel()
        finally:
            if self._running:
                await asyncio.wait(self._running)

    async def _claim(self) -> list[_Request]:
        try:
            if parameters := self._next_claim():
                return self._claimed(await self._fetch(_CLAIM, parameters))
        except Exception as error:
            self._claim_failed(error)
        return []

    async def _fetch(self, sql: str, parameters: list[Any]) -> list[Any]:
        async with self._connect() as connection:
            return await fetch_alone_async(connection, sql, parameters)

    async def _supervise(self, request: _Request) -> None:
        """Ends at the deadline even if the handler ignores its cancellation."""
        task = asyncio.create_task(self._work(request))
        await asyncio.wait([task], timeout=request.deadline - time.monotonic())
        if not task.done():
            request.abandon()
            task.cancel()

    async def _work(self, request: _Request) -> None:
        try:
            await self._apply(request)
        except (Exception, asyncio.CancelledError) as error:
            try:
                if parameters := request.failure(error):
                    await self._fetch(_FAIL, parameters)
            except Exception as cause:
                request.warn_unreported(cause)

    async def _apply(self, request: _Request) -> None:
        event = request.parse()

        async def apply() -> bool:
            request.disconnect = disconnector(connection)
            async with fenced(connection) as argument, rejecting_side_writes_async(connection):
                await finish_async(argument, await self._handler(argument, event))
            return True

        async with self._connect() as lent:
            connection = pin_session(lent)
            try:
                await run_guarded_async(connection, apply, request.steps)
            finally:
                request.disconnect = None


def _start_thread(target: Callable[..., None], *arguments: object) -> None:
    threading.Thread(target=target, args=arguments, name="countersign-worker", daemon=True).start()


def _kind(error: BaseException) -> str:
    return type(error).__name__ + (f" (SQLSTATE {state})" if (state := sqlstate(error)) else "")
