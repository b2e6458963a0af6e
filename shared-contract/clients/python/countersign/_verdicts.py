"""The errors with which a handler decides what becomes of its event."""

from datetime import timedelta

from ._causes import explicit_chain


class RetryLater(Exception):
    """Raise it in a handler to get the event again after `delay`, which is a `timedelta` or seconds.

    In a worker, it costs no attempt, and only the event's aggregate waits. Elsewhere it is a temporary failure.
    """

    def __init__(self, delay: timedelta | float) -> None:
        super().__init__(delay)
        self.delay = delay if isinstance(delay, timedelta) else timedelta(seconds=delay)


class Reject(Exception):
    """Raise it in a handler to give up on the event. The `reason` is stored for the operator, and never logged.

    In a worker, the event is held or dead-lettered without a retry. Elsewhere it is a permanent failure.
    """

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


def verdict_of(error: BaseException) -> RetryLater | Reject | None:
    """The outermost verdict among the error and those that it was raised `from`."""
    return next((cause for cause in explicit_chain(error) if isinstance(cause, RetryLater | Reject)), None)
