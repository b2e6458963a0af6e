"""Describes a failure, and tells one that a retry can fix from one that it cannot."""

import re
import traceback
from contextlib import suppress

from ._causes import explicit_chain, with_causes
from ._event import InboxError
from ._transactions import is_statement_error, sqlstate

_STORED_CHARACTERS = 512
_SEPARATOR = "; caused by "


def is_permanent_failure(error: BaseException) -> bool:
    """Whether an error from parsing or handling an event means that it can never be applied.

    That is so for an `InboxError`, when PostgreSQL rejected a statement's data (SQLSTATE class 22 or 23), and for text
    that it cannot store. Dead-letter such an event, and retry after any other error, such as a failed login.
    """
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
    """What a worker logs and stores about an error. Only `text` has messages, which may quote a payload."""

    def __init__(self, error: BaseException) -> None:
        self.error = error
        self.state: str | None = None
        self.is_permanent = False
        self.types = self.text = type(error).__name__
        self.frames = ""

        with suppress(Exception):  # an error's class can override any attribute
            errors = with_causes(error)
            self.state = next(filter(None, map(sqlstate, errors)), None)
            self.is_permanent = is_permanent_failure(error)

            self.types = ", caused by ".join(type(cause).__name__ for cause in errors)
            self.types += f" (SQLSTATE {self.state})" if self.state else ""
            self.text = _excerpt([f"{type(cause).__name__}: {_message(cause)}" for cause in errors])
            self.frames = "".join(traceback.format_tb(error.__traceback__)).rstrip()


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
