"""Decides how many requests a worker may claim, so that each starts at once.

A claim's time limit also runs while it waits for a connection or for a blocked event loop, and a worker knows neither
its pool's size nor its handlers. So it holds only as many requests as it has had connections at one time: its window.
It claims one beyond that only when no request is waiting, because that one can take the claim's own connection.
"""

import time

# A handler that has run for this long without blocking the process is taken to be waiting for I/O.
_SETTLING_SECONDS = 0.05
_BLOCKED_SECONDS = 0.4


class Pace:
    """A job's own thread may call `borrow` and `start`."""

    def __init__(self, concurrency: int) -> None:
        self._concurrency = concurrency
        self._held: dict[object, float] = {}  # each request, with the time of its claim
        self._waiting: set[object] = set()
        self._connections: dict[object, int] = {}  # the id of each job's connection
        self._ticked_at = time.monotonic()
        self.reset()

    def reset(self) -> None:
        """Forgets the window, which then grows slowly until a request has ended without blocking the process."""
        self._window = 1
        self._is_cautious = True
        self._reset_at = self._started_at = time.monotonic()

    def tick(self) -> None:
        """Call it ten times a second or more. A longer gap shows that the process was blocked."""
        before, self._ticked_at = self._ticked_at, time.monotonic()
        if self._ticked_at - before > _BLOCKED_SECONDS:
            self.reset()

    def is_idle(self) -> bool:
        return not self._held

    def room(self) -> int:
        """The number of requests to claim now."""
        if len(self._held) < self._window:
            return self._window - len(self._held)
        if len(self._held) >= self._concurrency:
            return 0

        if self._is_cautious:
            return int(not self._waiting and time.monotonic() > self._started_at + _SETTLING_SECONDS)
        return int(len(self._connections) >= len(self._held))

    def borrow(self, job: object, connection: object) -> None:
        """Two jobs with the same connection count once, because the earlier one has given it back."""
        self._connections[job] = id(connection)
        if self._window < self._concurrency:
            self._window = max(self._window, min(len(set(self._connections.copy().values())), self._concurrency))

    def give_back(self, job: object) -> None:
        self._connections.pop(job, None)

    def hold(self, request: object) -> None:
        self._held[request] = time.monotonic()
        self._waiting.add(request)

    def start(self, request: object) -> None:
        """The request's handler is about to run in its transaction."""
        self._started_at = time.monotonic()
        self._waiting.discard(request)

    def free(self, request: object) -> None:
        self._waiting.discard(request)
        if self._held.pop(request) > self._reset_at:
            self._is_cautious = False
