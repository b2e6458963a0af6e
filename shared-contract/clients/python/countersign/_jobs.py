"""Runs each of a worker's uses of a connection in a thread or a task, so that the worker can abandon it."""

import asyncio
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from queue import SimpleQueue
from typing import Any

from ._connections import disconnector, django_returners, driver_connection
from ._failures import Failure
from ._guard import pin_session
from ._pace import Pace

SWEEP_SECONDS = 0.1


class Overdue(TimeoutError):
    """A job has passed its deadline."""


class Job:
    """Borrows a connection and calls `use` with it. The worker's loop calls `done` once it has ended or is overdue."""

    def __init__(
        self, use: Callable[[Job, Any], Any], deadline: float, done: Callable[[Job], None], pace: Pace,
    ) -> None:
        self.use, self.deadline, self.done = use, deadline, done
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

    def __init__(self, connect: Callable[[], Any]) -> None:
        self.jobs: set[Job] = set()
        self._connect = connect
        self._ended: deque[Job] = deque()
        self._swept_at = time.monotonic()

    def start(self, job: Job) -> None:
        raise NotImplementedError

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
            self._ended.extend([job for job in self.jobs if job.deadline < cutoff and self._abandon(job)])

        while self._ended:
            self.jobs.remove(job := self._ended.popleft())
            yield job

    def _abandon(self, job: Job) -> bool:
        """Returns False if the job has just ended by itself."""
        raise NotImplementedError


class ThreadRunner(Runner):
    """Its threads are reused, because Django has a connection for each. As daemons, hung ones cannot block an exit."""

    def __init__(self, connect: Callable[[], Any]) -> None:
        super().__init__(connect)
        self._queue: SimpleQueue[Job | None] = SimpleQueue()
        self._threads = 0  # without the abandoned ones
        self._wake = threading.Event()

    def start(self, job: Job) -> None:
        self.jobs.add(job)
        self._queue.put(job)
        if self._threads < len(self.jobs):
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
            result = failure = None
            try:
                result = self._run(job)
            except BaseException as error:  # noqa: BLE001 (includes a handler's sys.exit())
                failure = Failure(error)

            for give_back in django_returners():
                give_back()
            if not job.end(result, failure):
                return  # another thread takes this one's place
            self._ended.append(job)
            self._wake.set()

    def _run(self, job: Job) -> Any:
        with ExitStack() as checkout:
            connection = pin_session(job.checkout.enter_context(self._connect()))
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
        if job.is_overdue:
            self._threads -= 1
        return job.is_overdue

    def _give_back(self, job: Job) -> None:
        """Returns a hung handler's closed connection, so that the pool can replace it."""
        time.sleep(SWEEP_SECONDS)  # a job that was waiting for the database fails, and does this itself
        with suppress(Exception), job.take_checkout():
            raise Overdue  # the context manager must not commit


class TaskRunner(Runner):
    def __init__(self, connect: Callable[[], Any]) -> None:
        super().__init__(connect)
        self._tasks: dict[Job, asyncio.Task[None]] = {}
        self._wake = asyncio.Event()

    def start(self, job: Job) -> None:
        self.jobs.add(job)
        self._tasks[job] = task = asyncio.create_task(self._work(job))
        task.add_done_callback(lambda _: self._tasks.pop(job))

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
            async with self._connect() as connection:
                result = await job.use(job, pin_session(connection))
        except (KeyboardInterrupt, GeneratorExit):
            raise
        except BaseException as error:  # noqa: BLE001 (includes a handler's sys.exit() and CancelledError)
            failure = Failure(error)

        if job.end(result, failure):
            self._ended.append(job)
            self._wake.set()

    def _abandon(self, job: Job) -> bool:
        """The worker does not wait for the task, which may ignore its cancellation."""
        job.abandon()
        if job.is_overdue and job in self._tasks:
            self._tasks[job].cancel()
        return job.is_overdue


def _start_thread(target: Callable[..., None], *arguments: object) -> None:
    threading.Thread(target=target, args=arguments, name="countersign-worker", daemon=True).start()
