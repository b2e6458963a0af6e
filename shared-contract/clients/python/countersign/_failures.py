"""Describes a failure, and tells one that a retry can fix from one that it cannot."""

import logging
import re
import traceback
from contextlib import suppress
from types import FrameType

from ._causes import explicit_chain, with_causes
from ._event import Event, InboxError
from ._hints import NOT_JSON, Hint
from ._transactions import is_statement_error, sqlstate
from ._verdicts import Reject, RetryLater, verdict_of

_STORED_CHARACTERS = 512
_SEPARATOR = "; caused by "
_MOST_FRAMES = 8

_log = logging.getLogger("countersign")


def is_permanent_failure(error: BaseException) -> bool:
    """Whether an error from parsing or handling an event means that it can never be applied.

    That is so for `Reject` and an `InboxError`, when PostgreSQL rejected a statement's data (SQLSTATE class 22 or 23),
    and for text that it cannot store. Dead-letter such an event, and retry after any other error.
    """
    if (verdict := verdict_of(error)) is not None:
        return isinstance(verdict, Reject)
    if isinstance(error, InboxError):
        return True
    if is_statement_error(error):
        return str(sqlstate(error)).startswith(("22", "23"))

    *_, root = explicit_chain(error)
    # The drivers reject an unpaired surrogate, and psycopg a NUL, before the server can.
    if isinstance(root, UnicodeEncodeError):
        return root.reason == "surrogates not allowed"
    return "cannot contain NUL (0x00)" in _message(root)


class Failure:
    """Descriptions of an error and its causes. The messages of any but the library's own may quote a payload.

    `text` has every message, for the database. `summary` has only the library's own, for the log. `response` adds a
    `Reject`'s reason to those, for a webhook's response.
    """

    def __init__(self, error: BaseException) -> None:
        self.error = error
        self.state: str | None = None
        self.verdict: RetryLater | Reject | None = None
        self.is_permanent = False
        self.text = self.summary = self.response = type(error).__name__

        with suppress(Exception):  # an error's class can override any attribute
            errors = with_causes(error)
            self.state = next(filter(None, map(sqlstate, errors)), None)
            self.verdict, self.is_permanent = verdict_of(error), is_permanent_failure(error)

            state = f" (SQLSTATE {self.state})" if self.state else ""
            self.text = _excerpt([_describe(cause, True) for cause in errors])
            self.summary = _SEPARATOR.join(_describe(cause, _is_ours(cause)) for cause in errors) + state
            self.response = _excerpt([
                _describe(cause, _is_ours(cause) or cause is self.verdict) for cause in errors]) + state

    def log(self, source: str, event: Event | None) -> None:
        """Logs the failure of an event's handler."""
        if isinstance(self.verdict, RetryLater):
            _log.info("%s: %s asked to be retried in %s", source, subject_of(event), self.verdict.delay)
        else:
            frames = _handler_frames(self.error)
            _log.warning("%s: %s failed with %s%s", source, subject_of(event), self.summary, frames)


def subject_of(event: Event | None) -> str:
    """Names an event in the log."""
    if event is None:
        return "an event"
    attempt = f", attempt {event.attempt}" if event.attempt else ""
    return f"event {event.id!r} ({event.contract}{attempt})"


def _is_ours(error: BaseException) -> bool:
    """Whether the library wrote the message. A handler can raise the library's types too, with any message."""
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    if not frames or not _is_library(_module(frames[-1])):
        return isinstance(error, Hint)

    # Code in C has no frame of its own, and a payload that is not JSON is refused with its serializer's message.
    is_own_type = _is_library(type(error).__module__) or type(error) in (TypeError, ValueError)
    return is_own_type and getattr(error, "hint", None) != NOT_JSON


def _handler_frames(error: BaseException) -> str:
    """The outermost frames of the handler, without their source lines, whose literals may be secret."""
    lines: list[str] = []
    is_in_handler = False
    with suppress(Exception):
        for frame, line in traceback.walk_tb(error.__traceback__):
            is_in_handler |= _module(frame) == f"{__package__}._invocation"
            if is_in_handler and not _is_library(_module(frame)) and _module(frame) != "contextlib":
                lines.append(f'\n  File "{frame.f_code.co_filename}", line {line}, in {frame.f_code.co_name}')
    return "".join(lines[:_MOST_FRAMES])


def _module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def _is_library(module: str) -> bool:
    return module.partition(".")[0] == __package__


def _describe(error: BaseException, with_message: bool) -> str:
    return f"{type(error).__name__}: {_message(error)}" if with_message else type(error).__name__


def _message(error: BaseException) -> str:
    try:
        return str(error)
    except BaseException:  # noqa: BLE001
        return "(its message cannot be read)"


def _excerpt(parts: list[str]) -> str:
    """Joins the parts into text that PostgreSQL can store. It shortens the longest ones, so that each keeps a share."""
    room = _STORED_CHARACTERS - len(_SEPARATOR) * (len(parts) - 1)
    for done, index in enumerate(sorted(range(len(parts)), key=lambda index: len(parts[index]))):
        parts[index] = parts[index][:room // (len(parts) - done)]
        room -= len(parts[index])
    return re.sub(r"[\0\ud800-\udfff]", "\ufffd", _SEPARATOR.join(parts))
