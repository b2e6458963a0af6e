"""Runs each of a worker's handlers and statements in a thread or a task, so that the worker can abandon it."""

import asyncio
import math
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from queue import SimpleQueue
from typing import Any

from ._connections import disconnector, django_returners, driver_connection, fetch_alone, fetch_alone_async
from ._failures import Failure
from ._guard import pin_session
from ._pace import Pace

SWEEP_SECONDS, CALL_LIMIT = 0.1, 10.0
_NEEDS_RUN_ASYNC = "`connect` lends asynchronous connections ({}): call `await inbox.run_async(...)` instead of run"
_NEEDS_RUN = "`connect` lends synchronous connections ({}): call `inbox.run(...)` instead of run_async"


class Overdue(TimeoutError):
    """A job has passed its deadline."""


class Job:
    """Calls `use` with a connection if it `borrows` one. The loop calls `done` once it has ended or is overdue."""

    def __init__(
        self, use: Callable[[Job, Any], Any], deadline: float, done: Callable[[Job], None], pace: Pace, *,
        borrows: bool = True,
    ) -> None:
        self.use, self.deadline, self.done, self.borrows = use, deadline, done, borrows
        self.result: Any = None
        self.failure: Failure | None = None
        self.is_overdue = False
        self.connected_at = 0.0
        self.checkout = ExitStack()

        self._pace = pace
        self._has_ended = False
        self._disconnect: Callable[[], bool] | None = None
        self._lock = threading.Lock()  # decides between the job's thread and its deadline

    def connected(self, handle: Any) -> None:
        """`use` calls it before its first statement, when the handle has a connection."""
        disconnect = disconnector(handle)
        with self._lock:
            if self.is_overdue:
                raise Overdue
            self._disconnect, self.connected_at = disconnect, time.monotonic()
            self._pace.borrow(self, driver_connection(handle))

    def postpone(self, deadline: float) -> None:
        """Raises `Overdue` if it is too late for that."""
        with self._lock:
            if time.monotonic() > self.deadline:
                raise Overdue("its transaction began too late")
            self.deadline = deadline

    def shorten(self, deadline: float) -> None:
        with self._lock:
            self.deadline = min(self.deadline, deadline)

    def take_checkout(self) -> ExitStack:
        """The caller gives the connection back by leaving the result."""
        with self._lock:
            self._disconnect = None
            return self.checkout.pop_all()

    def end(self, result: Any, failure: Failure | None) -> bool:
        """Returns False if the job was abandoned."""
        with self._lock:
            if not self.is_overdue:
                self._has_ended, self.result, self.failure = True, result, failure
            return self._has_ended

    def abandon(self) -> bool:
        """Cuts the connection, unless the job has ended. Returns whether the connection must still be given back."""
        with self._lock:
            if self._has_ended:
                return False

            awaited = "the database did not answer" if self.connected_at else "no connection was available"
            self.is_overdue, self.failure = True, Failure(Overdue(f"{awaited} in time"))
            return self._disconnect is not None and self._disconnect()


class Runner:
    """Only the worker's loop calls its public methods."""

    def __init__(self, connect: Callable[[], Any], pace: Pace, fetch: Callable[..., Any]) -> None:
        self.jobs: set[Job] = set()
        self.ends_at = math.inf  # a deadline for all jobs
        self._connect, self._pace, self._fetch = connect, pace, fetch
        self._ended: deque[Job] = deque()
        self._swept_at = time.monotonic()

    def start(self, job: Job) -> None:
        raise NotImplementedError

    def call(self, sql: str, parameters: list[Any], deadline: float, done: Callable[[Job], None]) -> Job:
        """Starts a job whose result is the single value of a statement, which is a transaction of its own."""
        def use(job: Job, connection: Any) -> Any:
            return self._fetch(connection, sql, parameters, job.connected)

        self.start(job := Job(use, deadline, done, self._pace))
        return job

    def cancel(self, job: Job) -> None:
        """Asks a job to end, unless it is a thread."""

    async def wait(self, seconds: float) -> None:
        """Returns early when a job has ended."""
        raise NotImplementedError

    def close(self) -> None:
        """Call it once there are no jobs."""

    def collect(self) -> Iterator[Job]:
        """Removes and yields the jobs that have ended or are overdue."""
        if time.monotonic() - self._swept_at >= SWEEP_SECONDS:
            # Comparing with the previous sweep lets a job read an answer that arrived while the process was blocked.
            cutoff, self._swept_at = self._swept_at, time.monotonic()
            late = [job for job in self.jobs if min(job.deadline, self.ends_at) < cutoff]
            self._ended.extend([job for job in late if self._abandon(job)])

        while self._ended:
            self.jobs.remove(job := self._ended.popleft())
            yield job

    def _abandon(self, job: Job) -> bool:
        """Returns False if the job has just ended by itself."""
        raise NotImplementedError


class ThreadRunner(Runner):
    """The threads that borrow are reused, because Django has a connection for each. Any other job has its own thread.

    As daemons, hung threads cannot block an exit.
    """

    def __init__(self, connect: Callable[[], Any], pace: Pace) -> None:
        super().__init__(connect, pace, fetch_alone)
        self._queue: SimpleQueue[Job | None] = SimpleQueue()
        self._threads = 0  # the reused ones, without those that were abandoned
        self._wake = threading.Event()

    def start(self, job: Job) -> None:
        self.jobs.add(job)
        if not job.borrows:
            _start_thread(self._finish, job)
            return

        self._queue.put(job)
        if self._threads < sum(other.borrows for other in self.jobs):
            self._threads += 1
            _start_thread(self._work)

    async def wait(self, seconds: float) -> None:
        """It blocks, and never suspends its coroutine."""
        self._wake.wait(seconds)
        self._wake.clear()

    def close(self) -> None:
        for _ in range(self._threads):
            self._queue.put(None)

    def _work(self) -> None:
        while job := self._queue.get():
            if not self._finish(job):
                return  # another thread takes this one's place

    def _finish(self, job: Job) -> bool:
        """Returns False if the job was abandoned."""
        result = failure = None
        try:
            result = self._run(job) if job.borrows else job.use(job, None)
        except BaseException as error:  # noqa: BLE001 (includes a handler's sys.exit())
            failure = Failure(error)

        for give_back in django_returners(also_unpooled=not job.borrows):
            give_back()
        if not job.end(result, failure):
            return False

        self._ended.append(job)
        self._wake.set()
        return True

    def _run(self, job: Job) -> Any:
        lender = self._connect()
        if not hasattr(lender, "__enter__") and (hasattr(lender, "__aenter__") or hasattr(lender, "__await__")):
            raise TypeError(_NEEDS_RUN_ASYNC.format(type(lender).__name__))

        with ExitStack() as checkout:
            connection = pin_session(job.checkout.enter_context(lender))
            try:
                if hasattr(connection, "in_atomic_block"):
                    for give_back in django_returners():
                        job.checkout.callback(give_back)
                return job.use(job, connection)
            finally:
                checkout.push(job.take_checkout())

    def _abandon(self, job: Job) -> bool:
        if job.abandon():
            _start_thread(self._give_back, job)
        if job.is_overdue and job.borrows:
            self._threads -= 1
        return job.is_overdue

    def _give_back(self, job: Job) -> None:
        """Returns a hung handler's closed connection, so that the pool can replace it."""
        time.sleep(SWEEP_SECONDS)  # a job that was waiting for the database fails, and does this itself
        with suppress(Exception), job.take_checkout():
            raise Overdue  # the context manager must not commit


class TaskRunner(Runner):
    def __init__(self, connect: Callable[[], Any], pace: Pace) -> None:
        super().__init__(connect, pace, fetch_alone_async)
        self._tasks: dict[Job, asyncio.Task[None]] = {}
        self._wake = asyncio.Event()

    def start(self, job: Job) -> None:
        self.jobs.add(job)
        self._tasks[job] = task = asyncio.create_task(self._work(job))
        task.add_done_callback(lambda _: self._tasks.pop(job))

    def cancel(self, job: Job) -> None:
        if task := self._tasks.get(job):
            task.cancel()

    async def wait(self, seconds: float) -> None:
        timer = asyncio.get_running_loop().call_later(seconds, self._wake.set)
        try:
            await self._wake.wait()
        finally:
            timer.cancel()
            self._wake.clear()

    async def _work(self, job: Job) -> None:
        result = failure = None
        try:
            result = await (self._run(job) if job.borrows else job.use(job, None))
        except (KeyboardInterrupt, GeneratorExit):
            raise
        except BaseException as error:  # noqa: BLE001 (includes a handler's sys.exit() and CancelledError)
            failure = Failure(error)

        if job.end(result, failure):
            self._ended.append(job)
            self._wake.set()

    async def _run(self, job: Job) -> Any:
        lender = self._connect()
        if hasattr(lender, "__enter__") and not hasattr(lender, "__aenter__"):
            raise TypeError(_NEEDS_RUN.format(type(lender).__name__))

        async with lender as connection:
            return await job.use(job, pin_session(connection))

    def _abandon(self, job: Job) -> bool:
        """The worker does not wait for the task, which may ignore its cancellation."""
        job.abandon()
        if job.is_overdue:
            self.cancel(job)
        return job.is_overdue


def _start_thread(target: Callable[..., object], *arguments: object) -> None:
    threading.Thread(target=target, args=arguments, name="countersign-worker", daemon=True).start()
