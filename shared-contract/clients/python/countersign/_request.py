"""Runs a claimed request's handler in a transaction that also finishes the request."""

from base64 import b64decode
from collections.abc import Callable
from typing import Any

from ._event import Event
from ._fence import fenced
from ._guard import Steps, run_guarded, run_guarded_async
from ._jobs import Job
from ._pace import Pace
from ._returned_work import finish, finish_async
from ._side_writes import rejecting_side_writes, rejecting_side_writes_async
from ._transactions import run, run_async

_READ = "SELECT (SELECT encode(body, 'base64') FROM countersign.read_request(%s::text::uuid))"
# A claim lapses after 15 seconds outside a transaction.
_SHORTEST_WAIT, _LONGEST_WAIT = 1.0, 10.0


class Withdrawn(Exception):
    """The request ended before its body was read."""

    sqlstate = "CS022"


class Request:
    """One claimed attempt to apply an event. `body` is in Base64, or None if it was too large for the claim."""

    def __init__(
        self, token: str, seconds: float, body: str | None, *,
        claimed_at: float, handler: Callable[..., Any], pace: Pace,
    ) -> None:
        self.token = token
        self.subject = "an event"
        self.has_started = False

        self._claimed_at, self._seconds = claimed_at, seconds
        self._body, self._handler, self._pace = body, handler, pace

    def start_by(self, failures: int) -> float:
        """When to give the request back. Each of the worker's `failures` in a row gives a slow database more time."""
        return self._claimed_at + min(max(self._seconds / 4, _SHORTEST_WAIT) * (1 + failures), _LONGEST_WAIT)

    def apply(self, job: Job, connection: Any) -> None:
        def handle() -> None:
            self._start(job)
            event = self._parse(self._body or run(connection, self._read, lambda _: None))
            with rejecting_side_writes(connection):
                finish(connection, self._handler(connection, event))

        run_guarded(connection, handle, self._steps(job))

    async def apply_async(self, job: Job, connection: Any) -> None:
        async def handle() -> None:
            self._start(job)
            event = self._parse(self._body or await run_async(connection, self._read, lambda _: None))
            async with fenced(connection) as argument, rejecting_side_writes_async(connection):
                await finish_async(argument, await self._handler(argument, event))

        await run_guarded_async(connection, handle, self._steps(job))

    def _steps(self, job: Job) -> Steps:
        """The token is a UUID from the database. Without parameters, the steps can share a message with the guard."""
        first, last = (f"SELECT countersign.{step}_request('{self.token}')::text" for step in ("start", "finish"))
        return Steps(first, last, job.connected)

    def _start(self, job: Job) -> None:
        job.postpone(self._claimed_at + self._seconds)
        self.has_started = True
        self._pace.start(self)

    def _read(self) -> tuple[str, list[Any]]:
        return _READ, [self.token]

    def _parse(self, body: str | None) -> Event:
        if body is None:
            raise Withdrawn

        event = Event.from_webhook(b64decode(body))
        self.subject = f"event {event.id!r}"
        return event
