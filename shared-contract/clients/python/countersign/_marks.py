"""The marks that change how a handler is checked or run. They combine in any order."""

from collections.abc import Callable
from functools import wraps
from inspect import iscoroutinefunction, markcoroutinefunction
from typing import Any, NamedTuple, Protocol, cast


class Marks(NamedTuple):
    is_unchecked: bool = False
    is_external: bool = False
    is_outside: bool = False


class OutsideHandler[E, R](Protocol):
    """The result of `outside_transaction`."""

    _countersign_marks: Marks

    def __call__(self, event: E, /) -> R: ...


def outside_transaction[E, R](handler: Callable[[E], R]) -> OutsideHandler[E, R]:
    """Marks a handler that takes only the event, and runs without a transaction or a connection. It can be a decorator.

    The event is recorded as applied after the handler returns, so the handler runs at least once. Pass `event.id` as
    the idempotency key to the service that it calls.
    """
    return cast(OutsideHandler[E, R], _marked(handler, is_outside=True))


def unchecked[F: Callable[..., Any]](handler: F) -> F:
    """Exempts the model of this handler's event type from `Inbox.check_handlers`."""
    return cast(F, _marked(handler, is_unchecked=True))


def external[F: Callable[..., Any]](handler: F) -> F:
    """Tells `Inbox.check_handlers` that this handler's contract is another team's, and need not be known here."""
    return cast(F, _marked(handler, is_external=True))


def marks_of(handler: object) -> Marks:
    marks = getattr(handler, "_countersign_marks", None)
    return marks if isinstance(marks, Marks) else Marks()  # a mock has every attribute


def _marked(handler: Callable[..., Any], **marks: bool) -> Callable[..., Any]:
    """The result is a function, so that it can be a method, and another decorator's `wraps` copies its marks."""
    if not callable(handler):
        raise TypeError(
            "outside_transaction, unchecked and external take a handler; pass the function without calling it")

    @wraps(handler)
    def marked(*arguments: Any, **options: Any) -> Any:
        return handler(*arguments, **options)

    vars(marked)["_countersign_marks"] = marks_of(handler)._replace(**marks)
    return markcoroutinefunction(marked) if iscoroutinefunction(handler) else marked
