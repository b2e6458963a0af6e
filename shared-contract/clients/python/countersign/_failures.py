"""Tells a failure that a retry can fix from one that it cannot."""

from ._event import InboxError
from ._transactions import is_statement_error, sqlstate


def is_permanent_failure(error: BaseException) -> bool:
    """Whether an error from parsing or handling an event means that it can never be applied.

    That is so for an `InboxError`, when PostgreSQL rejected a statement's data (SQLSTATE class 22 or 23), and for text
    that it cannot store. Dead-letter such an event, and retry after any other error, such as a failed login.
    """
    if isinstance(error, InboxError):
        return True
    if is_statement_error(error):
        return str(sqlstate(error)).startswith(("22", "23"))

    while error.__cause__:
        error = error.__cause__
    # The drivers reject an unpaired surrogate, and psycopg a NUL, before the server can.
    if isinstance(error, UnicodeEncodeError):
        return error.reason == "surrogates not allowed"
    return "cannot contain NUL (0x00)" in str(error)
