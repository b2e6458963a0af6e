"""A worker's loop: it claims a subscription's requests, renews the claims, and limits the time that a stop takes.

The loop itself never waits for a connection, the database or a handler, so it can always enforce their deadlines.
"""

import asyncio
import json
import logging
import math
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta
from typing import Any
from uuid import uuid4

from ._deliveries import Deliveries
from ._handler_check import HandlerCheck
from ._hints import setup_hint, with_note
from ._invocation import Invoker
from ._jobs import CALL_LIMIT, SWEEP_SECONDS, Job, TaskRunner, ThreadRunner
from ._pace import Backoff, Pace
from ._waking import LONGEST_WAIT, NO_REQUESTS, Waker

_CLAIM = (
    "SELECT coalesce(json_agg(json_build_array(token, seconds, headers, encode(body, 'base64'))), '[]')::text"
    " FROM countersign.take_requests(%s::text, %s::text[], %s::integer, %s::text[]::uuid[], %s::text::uuid)")
_CHECK = "SELECT countersign.check_worker(%s::text, %s::text[])"
_NO_SCHEMA = "3F000", "42883"

# All times are in seconds.
_SHORTEST_SLEEP, _IDLE_AFTER = 0.001, 1.0
# After one silent connection, the pool probably has more. For a while, each costs only the shorter limit.
_SHORT_CALL_LIMIT, _SUSPICION = 2.0, 30.0
# A new schema's contracts are published a moment after it appears.
_SCHEMA_WAIT, _PUBLICATION_WAIT = 60.0, 10.0
_FIRST_CHECK, _CHECK_INTERVAL = 3.0, 60.0
# A claim lapses 15 seconds after its last renewal, which leaves time for three tries.
_RENEWAL_INTERVAL, _RENEWAL_LIMIT = 2.0, 4.0
# The times that cancelled handlers have to end, and that the last outcomes then have to be recorded.
_GRACE, _LAST_CALLS = 2.0, 1.5

_log = logging.getLogger("countersign")


class Worker:
    """Call `run` or `run_async`, once."""

    def __init__(
        self, subscription: str, connect: Callable[[], Any], handler: object, *, concurrency: int,
        stop: threading.Event | asyncio.Event, stop_timeout: timedelta | float, is_async: bool,
    ) -> None:
        if not callable(connect):
            raise TypeError("connect must be a function that lends a connection, such as pool.connection")
        if concurrency < 1:
            raise ValueError("concurrency must be at least 1")
        self._stop_timeout = stop_timeout.total_seconds() if isinstance(stop_timeout, timedelta) else stop_timeout
        if not self._stop_timeout >= 0:
            raise ValueError("stop_timeout must not be negative")

        invoker = Invoker(subscription, handler)
        self._subscription, self._handlers, self._stop = subscription, handler, stop
        self._contracts = sorted(invoker.handlers.contracts) or ["*"]
        # With an id, `serve` keeps the claims alive while a renewal waits behind this worker's own transactions.
        self._id = str(uuid4()) if invoker.handlers.has_outside else None

        self._pace, self._backoff = Pace(concurrency), Backoff()
        self._runner = (TaskRunner if is_async else ThreadRunner)(connect, self._pace)
        self._deliveries = Deliveries(invoker, self._runner, self._pace, self._backoff)
        self._warn = self._deliveries.warn

        self._waker = Waker(
            subscription, connect, (_CLAIM, [subscription, self._contracts, 1, [], self._id]),
            lambda: stop.is_set() or self._deliveries.is_stopping)
        self._claim_or_wait = self._waker.claim_or_wait_async if is_async else self._waker.claim_or_wait

        self._check_at = time.monotonic() + _FIRST_CHECK
        self._renew_at = self._suspicious_until = self._published_by = 0.0
        self._cancel_at = math.inf
        self._renewal: Job | None = None
        self._schema_deadline: float | None = None
        self._has_connected = self._has_checked = False

    def run(self) -> None:
        with suppress(StopIteration):
            self.run_async().send(None)  # with threads, the coroutine never suspends

    async def run_async(self) -> None:
        stop = self._stop
        try:
            await self._check_handlers()  # a wrong model is refused even without a database
            while not stop.is_set() and not await self._is_database_ready():
                await self._wait(SWEEP_SECONDS)
            if not stop.is_set():
                await self._check_handlers()

            while not stop.is_set():  # `stop.wait` could deadlock with a signal handler that calls `stop.set`
                await self._poll()
        finally:
            self._begin_stop()
            while self._runner.jobs or self._deliveries.outcomes.pending:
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
        if time.monotonic() < self._backoff.retry_at:
            return False

        job = await self._call(_CHECK, [self._subscription, self._contracts])
        return self._has_succeeded(job) and (job.result is None or time.monotonic() > self._published_by)

    async def _poll(self) -> None:
        if time.monotonic() >= self._backoff.retry_at and (most := self._pace.room()):
            job = await self._call(_CLAIM, [self._subscription, self._contracts, most, [], self._id], self._end_claim)
            if self._has_succeeded(job):
                await self._after_claim()
            if self._pace.active_at > job.connected_at and self._pace.room():
                return  # a slot became free meanwhile
            if job.result == NO_REQUESTS and await self._await_offer():
                return

        await self._wait(min(max((time.monotonic() - self._pace.active_at) / 4, _SHORTEST_SLEEP), SWEEP_SECONDS))

    async def _await_offer(self) -> bool:
        """Returns False if the worker must sleep before its next claim, because it could not wait."""
        if not (self._waker.is_possible and self._pace.is_idle()) or self._stop.is_set():
            return False

        job = Job(self._claim_or_wait, self._call_deadline() + LONGEST_WAIT, self._end_claim, self._pace)
        self._runner.start(job)
        await self._join(job)
        return self._has_succeeded(job) and job.result is not None

    def _end_claim(self, claim: Job) -> None:
        if claim.result is None:
            return

        rows = json.loads(claim.result)
        if not rows:
            self._backoff.failures = 0
        for row in rows:
            self._deliveries.start(*row, claimed_at=claim.connected_at)

    async def _after_claim(self) -> None:
        """Checks the worker's names once soon after its start, and then from time to time while it is idle."""
        is_idle = self._pace.is_idle() and time.monotonic() - self._pace.active_at > _IDLE_AFTER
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
            self._schema_deadline, self._published_by = deadline, now + _PUBLICATION_WAIT
            self._backoff.retry_at = now + 1
            self._warn(f"waiting up to {deadline - now:.0f} more seconds for the schema: {hint}")
            return False
        # Once `connect` has worked, a TypeError is a passing error of the driver or the pool.
        if hint or (isinstance(failure.error, TypeError) and not self._has_connected):
            raise with_note(failure.error, hint)

        had_full_limit = job.deadline - _SHORT_CALL_LIMIT > self._suspicious_until
        if job.is_overdue and job.connected_at and had_full_limit:
            self._suspicious_until = now + _SUSPICION
        self._backoff.add()
        self._warn(f"cannot claim requests, and will try again: {failure.text}")
        return False

    def _renew(self) -> None:
        """It does not wait for the polls, which stop while all slots are busy."""
        def done(job: Job) -> None:
            if job.failure and (job.connected_at or not job.is_overdue):  # handlers may have all the connections
                self._warn(f"cannot renew the claims of running handlers, and will try again: {job.failure.text}")

        now = time.monotonic()
        if not self._pace.outside:
            self._renew_at = now + _RENEWAL_INTERVAL
        elif now >= self._renew_at and self._renewal not in self._runner.jobs:
            self._renew_at = now + _RENEWAL_INTERVAL
            parameters = [self._subscription, self._contracts, 0, list(self._pace.outside), self._id]
            self._renewal = self._runner.call(_CLAIM, parameters, now + _RENEWAL_LIMIT, done)

    def _begin_stop(self) -> None:
        self._deliveries.is_stopping = True
        self._cancel_at = min(self._cancel_at, time.monotonic() + self._stop_timeout)

    async def _call(self, sql: str, parameters: list[Any], done: Callable[[Job], None] = lambda _: None) -> Job:
        """Runs a statement, and returns its job after that has ended. `done` runs even if the loop is interrupted."""
        job = self._runner.call(sql, parameters, self._call_deadline(), done)
        await self._join(job)
        return job

    def _call_deadline(self) -> float:
        now = time.monotonic()
        return now + (_SHORT_CALL_LIMIT if now < self._suspicious_until else CALL_LIMIT)

    async def _join(self, job: Job) -> None:
        while job in self._runner.jobs:
            await self._wait(SWEEP_SECONDS)

    async def _wait(self, seconds: float) -> None:
        await self._runner.wait(seconds)
        self._pace.tick()
        if self._stop.is_set():
            self._begin_stop()

        for job in self._runner.collect():
            self._pace.give_back(job)
            job.done(job)

        if time.monotonic() >= self._cancel_at and not self._deliveries.is_cancelled:
            self._runner.ends_at = time.monotonic() + _GRACE + _LAST_CALLS
            self._deliveries.cancel(_GRACE)
        self._deliveries.outcomes.send()
        self._renew()
