"""Bounded walks over an error's causes, which may be cyclic."""

from collections.abc import Iterator

_LONGEST_CHAIN = 100
_MOST_CAUSES = 8


def explicit_chain(error: BaseException) -> Iterator[BaseException]:
    """The error, and then each one that it was raised `from`."""
    for _ in range(_LONGEST_CHAIN):
        yield error
        if error.__cause__ is None:
            return
        error = error.__cause__


def with_causes(error: BaseException) -> list[BaseException]:
    """The first errors that a traceback would show, from the outermost one, including the members of groups."""
    found = [error]
    for outer in found:
        context = None if outer.__suppress_context__ else outer.__context__
        members = outer.exceptions[:_MOST_CAUSES] if isinstance(outer, BaseExceptionGroup) else ()

        for cause in *members, context if outer.__cause__ is None else outer.__cause__:
            if cause is not None and len(found) < _MOST_CAUSES and not any(cause is other for other in found):
                found.append(cause)
    return found
