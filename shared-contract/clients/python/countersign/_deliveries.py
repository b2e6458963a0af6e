"""Takes each of a worker's claimed requests through its handler to an outcome."""

import json
import logging
import time
from functools import partial

from ._event import MalformedEvent
from ._failures import Failure, subject_of
from ._invocation import Invoker
from ._jobs import Job, Runner, TaskRunner
from ._outcomes import Outcomes
from ._pace import Backoff, Pace
from ._request import LOST, Request

_READ = (
    "SELECT (SELECT json_build_array(headers, encode(body, 'base64'))::text"
    " FROM countersign.read_request(%s::text::uuid))")

_log = logging.getLogger("countersign")


class Deliveries:
    """Only the worker's loop calls its methods."""

    def __init__(self, invoker: Invoker, runner: Runner, pace: Pace, backoff: Backoff) -> None:
        self.outcomes = Outcomes(runner, pace, self.warn)
        self.is_stopping = self.is_cancelled = False

        self._invoker, self._runner, self._pace, self._backoff = invoker, runner, pace, backoff
        self._name = f"worker {invoker.subscription}"
        self._running: dict[Request, Job] = {}

    def start(self, token: str, seconds: float, headers: str, body: str | None, *, claimed_at: float) -> None:
        """The arguments are a claim's row. Its body is None if it was too large for the claim."""
        request = Request(token, seconds, claimed_at=claimed_at, invoker=self._invoker, pace=self._pace)
        self._pace.hold(token)

        if body is None:
            start_by = request.start_by(self._backoff.failures)
            self._runner.call(_READ, [token], start_by, partial(self._end_read, request))
        else:
            self._run(request, headers, body)

    def cancel(self, grace: float) -> None:
        """Ends the handlers' transactions. A handler without one has `grace` seconds to end."""
        self.is_cancelled = True
        for request, job in self._running.items():
            if request.is_outside:
                job.shorten(time.monotonic() + grace)
                self._runner.cancel(job)
            else:
                job.shorten(0)

    def warn(self, message: str) -> None:
        _log.warning("%s: %s", self._name, message)

    def _end_read(self, request: Request, job: Job) -> None:
        if job.failure:
            self._give_back(request, job.failure)
        elif job.result is None:  # it was withdrawn
            self._pace.free(request.token)
        else:
            self._run(request, *json.loads(job.result))

    def _run(self, request: Request, headers: str, body: str) -> None:
        if self.is_stopping:
            self.outcomes.release(request)
            return
        try:
            event = request.parse(headers, body)
        except MalformedEvent as error:
            self._fail(request, Failure(error))
            return

        is_async, done = isinstance(self._runner, TaskRunner), partial(self._end, request)
        if request.is_outside:
            call = self._invoker.outside_async if is_async else self._invoker.outside
            job = Job(lambda *_: call(event), request.deadline, done, self._pace, borrows=False)
            request.has_started = True
            self._pace.start_outside(request.token)
        else:
            apply = partial(request.apply_async if is_async else request.apply, event)
            job = Job(apply, request.start_by(self._backoff.failures), done, self._pace)

        self._running[request] = job
        self._runner.start(job)

    def _end(self, request: Request, job: Job) -> None:
        del self._running[request]
        failure = job.failure
        if request.has_started:
            self._backoff.failures = 0

        if not failure and request.is_outside:
            self.outcomes.complete(request)
        elif not failure:
            self._pace.free(request.token)
        elif failure.state == LOST:
            self._drop(request, "was rolled back, because its request expired or was withdrawn")
        elif not request.has_started:
            self._give_back(request, failure)
        elif time.monotonic() > request.deadline:  # `serve` counts the timeout
            consequence = "its handler may still be running" if request.is_outside else "closing its connection"
            self._drop(request, f"exceeded the subscription's timeout; {consequence}")
        elif self.is_cancelled and not failure.verdict:
            self._end_cancelled(request, job)
        else:
            self._fail(request, failure)

    def _end_cancelled(self, request: Request, job: Job) -> None:
        if request.is_outside and job.is_overdue:
            self._drop(request, "will be retried once its claim has expired, because its handler outlasted the stop")
        else:
            self.warn(f"{subject_of(request.event)} is given back, because the stop has cancelled its handler")
            self.outcomes.release(request)

    def _fail(self, request: Request, failure: Failure) -> None:
        failure.log(self._name, request.event)
        self.outcomes.fail(request, failure)

    def _give_back(self, request: Request, failure: Failure) -> None:
        self.warn(f"giving back an event whose handler could not start: {failure.text}")
        self._pace.reset()
        self._backoff.add()
        self.outcomes.release(request)

    def _drop(self, request: Request, problem: str) -> None:
        self.warn(f"{subject_of(request.event)} {problem}")
        self._pace.free(request.token)
