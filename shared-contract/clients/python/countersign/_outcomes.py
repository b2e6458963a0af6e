"""Records the outcomes of a worker's requests that no handler's transaction has recorded, and frees their slots."""

import time
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from ._failures import Failure, subject_of
from ._jobs import CALL_LIMIT, Job, Runner
from ._pace import Pace
from ._request import LOST, Request
from ._verdicts import Reject, RetryLater

_COMPLETE = "SELECT countersign.complete_request(%s::text::uuid)::text"
_RELEASE = "SELECT countersign.release_request(%s::text::uuid)::text"
_POSTPONE = "SELECT countersign.postpone_request(%s::text::uuid, %s::float8)::text"
_REJECT = "SELECT countersign.reject_request(%s::text::uuid, %s::text)::text"
_REPORT = "SELECT countersign.report_failure(%s::text::uuid, %s::boolean, %s::text, %s::text)::text"

# Hundreds of handlers can end at once. Without a pool, as in Django, each call would open a connection.
_MOST_CALLS = 4
_RETRY_SECONDS = 0.5


class _Outcome(NamedTuple):
    request: Request
    sql: str
    values: tuple[object, ...] = ()


class Outcomes:
    """Only the worker's loop calls its methods."""

    def __init__(self, runner: Runner, pace: Pace, warn: Callable[[str], None]) -> None:
        self.pending: deque[_Outcome] = deque()
        self._runner, self._pace, self._warn = runner, pace, warn
        self._calls = 0
        self._resume_at = 0.0

    def complete(self, request: Request) -> None:
        self.pending.append(_Outcome(request, _COMPLETE))

    def release(self, request: Request) -> None:
        self.pending.append(_Outcome(request, _RELEASE))

    def fail(self, request: Request, failure: Failure) -> None:
        if isinstance(failure.verdict, RetryLater):
            self.pending.append(_Outcome(request, _POSTPONE, (failure.verdict.delay.total_seconds(),)))
        elif isinstance(failure.verdict, Reject):
            self.pending.append(_Outcome(request, _REJECT, (failure.text,)))
        else:
            self.pending.append(_Outcome(request, _REPORT, (failure.is_permanent, failure.text, failure.state)))

    def send(self) -> None:
        """Starts the calls that are due."""
        now = time.monotonic()
        while self.pending and now > self._runner.ends_at:
            self._give_up(self.pending.popleft().request, "the worker stopped before it had recorded the outcome")

        while self.pending and self._calls < _MOST_CALLS and now >= self._resume_at:
            outcome = self.pending.popleft()
            self._calls += 1
            parameters = [outcome.request.token, *outcome.values]
            self._runner.call(outcome.sql, parameters, now + CALL_LIMIT, partial(self._end_call, outcome))

    def _end_call(self, outcome: _Outcome, job: Job) -> None:
        self._calls -= 1
        request, failure, now = outcome.request, job.failure, time.monotonic()

        if not failure:
            self._pace.free(request.token)
        elif failure.state == LOST:
            self._give_up(request, "its request expired or was withdrawn")
        elif request.is_outside and now < request.deadline:  # no rollback has undone the handler's work
            self.pending.append(outcome)
            self._resume_at = now + _RETRY_SECONDS
        else:
            self._give_up(request, f"recording its outcome raised {failure.summary}")

    def _give_up(self, request: Request, cause: str) -> None:
        self._warn(f"{subject_of(request.event)} may be delivered again, because {cause}")
        self._pace.free(request.token)
