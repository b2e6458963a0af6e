"""A worker's loop: it claims a subscription's requests, starts a job for each, and reports their failures.

The loop itself never waits for a connection, the database or a handler, so it can always enforce their deadlines.
"""

import asyncio
import json
import logging
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any

from ._connections import fetch_alone, fetch_alone_async
from ._handler_check import HandlerCheck
from ._handlers import HandlerSet
from ._hints import setup_hint, with_note
from ._jobs import SWEEP_SECONDS, Job, TaskRunner, ThreadRunner
from ._pace import Pace
from ._request import Request, Withdrawn

_CLAIM = (
    "SELECT coalesce(json_agg(json_build_array(token, seconds, encode(body, 'base64'))), '[]')::text"
    " FROM countersign.take_requests(%s::text, %s::text[], %s::integer)")
_REPORT = "SELECT countersign.report_failure(%s::text::uuid, %s::boolean, %s::text, %s::text)::text"
_RELEASE = "SELECT countersign.release_request(%s::text::uuid)::text"
_CHECK = "SELECT countersign.check_worker(%s::text, %s::text[])"
_NO_SCHEMA = "3F000", "42883"

# All times are in seconds.
_SHORTEST_SLEEP, _LONGEST_BACKOFF, _IDLE_AFTER = 0.001, 2.0, 1.0
_CALL_LIMIT = 10.0
# After one silent connection, the pool probably has more. For a while, each costs only the shorter limit.
_SHORT_CALL_LIMIT, _SUSPICION = 2.0, 30.0
# A new schema's contracts are published a moment after it appears.
_SCHEMA_WAIT, _PUBLICATION_WAIT = 60.0, 10.0
_FIRST_CHECK, _CHECK_INTERVAL = 3.0, 60.0

_log = logging.getLogger("countersign")


class Worker:
    """Call `run` or `run_async`, once."""

    def __init__(
        self, subscription: str, connect: Callable[[], Any], handler: Any, concurrency: int, *, is_async: bool,
    ) -> None:
        if not callable(connect):
            raise TypeError("connect must be a function that lends a connection, such as pool.connection")
        if concurrency < 1:
            raise ValueError("concurrency must be at least 1")

        self._subscription, self._handlers, self._is_async = subscription, handler, is_async
        self._handler = HandlerSet(handler) if isinstance(handler, Mapping) else handler
        if not callable(self._handler):
            raise TypeError("expected a handler, or a mapping from event types and contract names to handlers")

        self._contracts = sorted(self._handler.contracts) if isinstance(self._handler, HandlerSet) else ["*"]
        self._runner = TaskRunner(connect) if is_async else ThreadRunner(connect)
        self._pace = Pace(concurrency)

        self._active_at = time.monotonic()
        self._check_at = self._active_at + _FIRST_CHECK
        self._retry_at = self._suspicious_until = self._published_by = 0.0
        self._schema_deadline: float | None = None
        self._failures = 0
        self._has_connected = self._has_checked = False

    def run(self, stop: threading.Event) -> None:
        with suppress(StopIteration):
            self.run_async(stop).send(None)  # with threads, the coroutine never suspends

    async def run_async(self, stop: threading.Event | asyncio.Event) -> None:
        try:
            await self._check_handlers()  # a wrong model is refused even without a database
            while not stop.is_set() and not await self._is_database_ready():
                await self._wait(SWEEP_SECONDS)
            if not stop.is_set():
                await self._check_handlers()

            while not stop.is_set():  # `stop.wait` could deadlock with a signal handler that calls `stop.set`
                await self._poll()
        finally:
            while self._runner.jobs:
                await self._wait(SWEEP_SECONDS)
            self._runner.close()

    async def _check_handlers(self) -> None:
        async def fetch(sql: str, parameters: list[Any]) -> Any:
            job = await self._call(sql, parameters)
            if job.failure:
                raise job.failure.error
            return job.result

        check = HandlerCheck(self._handlers)
        await check.read_published_async(fetch)
        check.finish(requires_contracts=False)

    async def _is_database_ready(self) -> bool:
        if time.monotonic() < self._retry_at:
            return False

        job = await self._call(_CHECK, [self._subscription, self._contracts])
        return self._has_succeeded(job) and (job.result is None or time.monotonic() > self._published_by)

    async def _poll(self) -> None:
        if time.monotonic() >= self._retry_at and (most := self._pace.room()):
            job = await self._call(_CLAIM, [self._subscription, self._contracts, most], self._start_requests)
            if self._has_succeeded(job):
                await self._after_claim()
            if self._active_at > job.connected_at and self._pace.room():
                return  # a slot became free meanwhile

        await self._wait(min(max((time.monotonic() - self._active_at) / 4, _SHORTEST_SLEEP), SWEEP_SECONDS))

    async def _after_claim(self) -> None:
        """Checks the worker's names once soon after its start, and then from time to time while it is idle."""
        is_idle = self._pace.is_idle() and time.monotonic() - self._active_at > _IDLE_AFTER
        if is_idle:
            self._pace.reset()
        if time.monotonic() < self._check_at or (self._has_checked and not is_idle):
            return

        job = await self._call(_CHECK, [self._subscription, self._contracts])
        if self._has_succeeded(job):
            self._has_checked, self._check_at = True, time.monotonic() + _CHECK_INTERVAL
            if job.result:
                _log.error("worker %s: %s", self._subscription, job.result)

    def _has_succeeded(self, job: Job) -> bool:
        """Raises an error that no retry can fix, and backs off after any other."""
        failure, now = job.failure, time.monotonic()
        if not failure:
            self._has_connected, self._schema_deadline = True, None
            return True

        hint = setup_hint(failure.state, _CLAIM)
        if failure.state in _NO_SCHEMA and now < (deadline := self._schema_deadline or now + _SCHEMA_WAIT):
            self._schema_deadline, self._published_by, self._retry_at = deadline, now + _PUBLICATION_WAIT, now + 1
            self._warn(f"waiting up to {deadline - now:.0f} more seconds for the schema: {hint}")
            return False
        # Once `connect` has worked, a TypeError is a passing error of the driver or the pool.
        if hint or (isinstance(failure.error, TypeError) and not self._has_connected):
            raise with_note(failure.error, hint)

        had_full_limit = job.deadline - _SHORT_CALL_LIMIT > self._suspicious_until
        if job.is_overdue and job.connected_at and had_full_limit:
            self._suspicious_until = now + _SUSPICION
        self._back_off()
        self._warn(f"cannot claim requests, and will try again: {failure.text}")
        return False

    def _back_off(self) -> None:
        self._failures += 1
        self._retry_at = time.monotonic() + min(self._failures * SWEEP_SECONDS, _LONGEST_BACKOFF)

    def _start_requests(self, claim: Job) -> None:
        if claim.failure:
            return

        rows = json.loads(claim.result)
        if not rows:
            self._failures = 0
        for row in rows:
            request = Request(*row, claimed_at=claim.connected_at, handler=self._handler, pace=self._pace)
            apply = request.apply_async if self._is_async else request.apply
            start_by = request.start_by(self._failures)

            self._active_at = time.monotonic()
            self._pace.hold(request)
            self._runner.start(Job(apply, start_by, partial(self._end_request, request), self._pace))

    def _end_request(self, request: Request, job: Job) -> None:
        """Logs no message of a handler's error, which may quote the payload."""
        failure = job.failure
        if request.has_started:
            self._failures = 0

        if not failure:
            self._free(request)
        elif failure.state == Withdrawn.sqlstate:
            self._warn(f"{request.subject} was rolled back, because its request expired or was withdrawn")
            self._free(request)
        elif not request.has_started:
            self._warn(f"giving back an event whose handler could not start: {failure.text}")
            self._pace.reset()
            self._back_off()
            self._report(request, _RELEASE, [request.token])
        elif time.monotonic() > job.deadline:  # `serve` counts the timeout
            self._warn(f"{request.subject} exceeded the subscription's timeout; closing its connection")
            self._free(request)
        else:
            self._warn(f"{request.subject} failed with {failure.types}\n{failure.frames}")
            self._report(request, _REPORT, [request.token, failure.is_permanent, failure.text, failure.state])

    def _report(self, request: Request, sql: str, parameters: list[Any]) -> None:
        def done(job: Job) -> None:
            if job.failure:
                self._warn(f"{request.subject} will be retried once its claim has expired, because recording its"
                           f" failure raised {job.failure.types}")
            self._free(request)

        self._start_call(sql, parameters, _CALL_LIMIT, done)

    def _free(self, request: Request) -> None:
        self._pace.free(request)
        self._active_at = time.monotonic()

    async def _call(self, sql: str, parameters: list[Any], done: Callable[[Job], None] = lambda _: None) -> Job:
        """Runs a statement, and returns its job after that has ended. `done` runs even if the loop is interrupted."""
        limit = _SHORT_CALL_LIMIT if time.monotonic() < self._suspicious_until else _CALL_LIMIT
        job = self._start_call(sql, parameters, limit, done)
        while job in self._runner.jobs:
            await self._wait(SWEEP_SECONDS)
        return job

    def _start_call(self, sql: str, parameters: list[Any], limit: float, done: Callable[[Job], None]) -> Job:
        def use(job: Job, connection: Any) -> Any:
            return (fetch_alone_async if self._is_async else fetch_alone)(connection, sql, parameters, job.connected)

        self._runner.start(job := Job(use, time.monotonic() + limit, done, self._pace))
        return job

    async def _wait(self, seconds: float) -> None:
        await self._runner.wait(seconds)
        self._pace.tick()
        for job in self._runner.collect():
            self._pace.give_back(job)
            job.done(job)

    def _warn(self, message: str) -> None:
        _log.warning("worker %s: %s", self._subscription, message)
