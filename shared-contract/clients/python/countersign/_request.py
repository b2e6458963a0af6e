"""Runs a claimed request's handler, in a transaction that also finishes the request, or outside of any."""

import json
from base64 import b64decode
from typing import Any

from ._event import Event
from ._guard import Steps, run_guarded, run_guarded_async
from ._invocation import Invoker
from ._jobs import Job
from ._pace import Pace

# A claim lapses after 15 seconds outside a transaction.
_SHORTEST_WAIT, _LONGEST_WAIT = 1.0, 10.0
LOST = "CS022"  # the SQLSTATE of a request that has expired or was withdrawn


def parse_content(headers: str, body: str) -> Event:
    """The event of a request in the database. `headers` is a JSON object, and `body` is in Base64."""
    return Event.from_webhook(b64decode(body), json.loads(headers))


class Request:
    """One claimed attempt to apply an event. Call `parse` before any method that runs its handler."""

    def __init__(self, token: str, seconds: float, *, claimed_at: float, invoker: Invoker, pace: Pace) -> None:
        self.token = token
        self.deadline = claimed_at + seconds
        self.event: Event | None = None
        self.is_outside = self.has_started = False

        self._claimed_at, self._seconds = claimed_at, seconds
        self._invoker, self._pace = invoker, pace

    def start_by(self, failures: int) -> float:
        """When to give the request back. Each of the worker's `failures` in a row gives a slow database more time."""
        return self._claimed_at + min(max(self._seconds / 4, _SHORTEST_WAIT) * (1 + failures), _LONGEST_WAIT)

    def parse(self, headers: str, body: str) -> Event:
        """Raises `MalformedEvent`."""
        self.event = parse_content(headers, body)
        self.is_outside = self._invoker.handlers.is_outside(self.event)
        return self.event

    def apply(self, event: Event, job: Job, connection: Any) -> None:
        def handle() -> None:
            self._start(job)
            self._invoker.inside(connection, event)

        run_guarded(connection, handle, self._steps(job))

    async def apply_async(self, event: Event, job: Job, connection: Any) -> None:
        async def handle() -> None:
            self._start(job)
            await self._invoker.inside_async(connection, event)

        await run_guarded_async(connection, handle, self._steps(job))

    def _steps(self, job: Job) -> Steps:
        """The token is a UUID from the database. Without parameters, the steps can share a message with the guard."""
        first, last = (f"SELECT countersign.{step}_request('{self.token}')::text" for step in ("start", "finish"))
        return Steps(first, last, job.connected)

    def _start(self, job: Job) -> None:
        job.postpone(self.deadline)
        self.has_started = True
        self._pace.start(self.token)
