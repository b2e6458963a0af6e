"""Decides how many requests a worker may claim, so that each starts at once.

A claim's time limit also runs while it waits for a connection or for a blocked event loop, and a worker knows neither
its pool's size nor its handlers. So it holds only as many requests as it has had connections at one time: its window.
It claims one beyond that only when no request is waiting, because that one can take the claim's own connection.
A request whose handler runs outside a transaction takes a slot, but no place in the window. Such handlers may
still block an event loop, so their number grows over a moment: the worker pauses after each, ever more briefly.
"""

import time

# A handler that has run for this long without blocking the process is taken to be waiting for I/O.
_SETTLING_SECONDS = 0.05
_BLOCKED_SECONDS = 0.4
_BACKOFF_STEP_SECONDS, _LONGEST_BACKOFF_SECONDS = 0.1, 2.0


class Backoff:
    """When a worker may claim again after its `failures` in a row."""

    def __init__(self) -> None:
        self.failures = 0
        self.retry_at = 0.0

    def add(self) -> None:
        self.failures += 1
        self.retry_at = time.monotonic() + min(self.failures * _BACKOFF_STEP_SECONDS, _LONGEST_BACKOFF_SECONDS)


class Pace:
    """It knows each request by its token. A job's own thread may call `borrow` and `start`."""

    def __init__(self, concurrency: int) -> None:
        self.outside: set[str] = set()
        self.active_at = time.monotonic()  # when a request was last claimed or freed

        self._concurrency = concurrency
        self._held: dict[str, float] = {}  # each other request, with the time of its claim
        self._waiting: set[str] = set()
        self._connections: dict[object, int] = {}  # the id of each job's connection
        self._ticked_at = time.monotonic()
        self.reset()

    def reset(self) -> None:
        """Forgets the window, which then grows slowly until a request has ended without blocking the process."""
        self._window = 1
        self._is_cautious = True
        self._reset_at = self._started_at = time.monotonic()
        self._outside_starts, self._paused_until = 0, self._reset_at + _SETTLING_SECONDS

    def tick(self) -> None:
        """Call it ten times a second or more. A longer gap shows that the process was blocked."""
        before, self._ticked_at = self._ticked_at, time.monotonic()
        if self._ticked_at - before > _BLOCKED_SECONDS:
            self.reset()

    def is_idle(self) -> bool:
        return not self._held and not self.outside

    def room(self) -> int:
        """The number of requests to claim now."""
        slots = self._concurrency - len(self._held) - len(self.outside)
        if slots <= 0 or (self.outside and time.monotonic() < self._paused_until):
            return 0
        if len(self._held) < self._window:
            return min(self._window - len(self._held), slots)

        if self._is_cautious:
            return int(not self._waiting and time.monotonic() > self._started_at + _SETTLING_SECONDS)
        return int(len(self._connections) >= len(self._held))

    def borrow(self, job: object, connection: object) -> None:
        """Two jobs with the same connection count once, because the earlier one has given it back."""
        self._connections[job] = id(connection)
        # The calls that renew claims and record outcomes must not undo a reset.
        most = min(len(self._held) + self._outside_starts + 1, self._concurrency)
        if self._window < most:
            self._window = max(self._window, min(len(set(self._connections.copy().values())), most))

    def give_back(self, job: object) -> None:
        self._connections.pop(job, None)

    def hold(self, token: str) -> None:
        self._held[token] = self.active_at = time.monotonic()
        self._waiting.add(token)

    def start(self, token: str) -> None:
        """The request's handler is about to run in its transaction."""
        self._started_at = time.monotonic()
        self._waiting.discard(token)

    def start_outside(self, token: str) -> None:
        self._waiting.discard(token)
        del self._held[token]
        self.outside.add(token)
        self._outside_starts += 1
        self._paused_until = time.monotonic() + _SETTLING_SECONDS / self._outside_starts

    def free(self, token: str) -> None:
        self.active_at = time.monotonic()
        self._waiting.discard(token)
        self.outside.discard(token)
        if self._held.pop(token, 0) > self._reset_at:
            self._is_cautious = False
