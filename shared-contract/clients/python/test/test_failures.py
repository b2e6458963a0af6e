"""What a worker stores and logs about an error."""

import pytest
from asyncpg import SerializationError
from pydantic import BaseModel, field_serializer

from countersign import MalformedEvent, Refused, Reject, RetryLater, is_permanent_failure
from countersign._failures import Failure
from countersign.testing import RecordingOutbox

from test_countersign import CONTRACTS


def caused(error: BaseException, cause: BaseException) -> BaseException:
    error.__cause__ = cause
    return error


def test_a_cycle_of_causes_ends() -> None:
    first, second = KeyError("a"), OSError("b")
    caused(first, caused(second, first))

    assert not is_permanent_failure(first)
    assert Failure(first).text == "KeyError: 'a'; caused by OSError: b"


def test_long_messages_leave_room_for_the_root_cause() -> None:
    failure = Failure(caused(RuntimeError("x" * 9000), caused(ValueError("y" * 9000), OSError("refused"))))

    assert len(failure.text) == 512 and failure.text.endswith("y; caused by OSError: refused")
    assert failure.summary == "RuntimeError; caused by ValueError; caused by OSError"


def test_a_group_has_its_first_members_and_their_sqlstate() -> None:
    failure = Failure(ExceptionGroup("tasks", [SerializationError("conflict"), *map(OSError, range(100))]))

    assert failure.state == "40001"
    assert failure.text.count("caused by") == 7 and "SerializationError: conflict" in failure.text


def test_the_context_is_a_cause_unless_it_is_suppressed() -> None:
    error = RuntimeError("outer")
    error.__context__ = OSError("inner")
    assert Failure(error).text == "RuntimeError: outer; caused by OSError: inner"

    error.__suppress_context__ = True
    assert Failure(error).text == "RuntimeError: outer"


def test_an_unreadable_message_keeps_its_type_and_its_cause() -> None:
    class Unprintable(Exception):
        def __str__(self) -> str:
            raise SystemExit

    assert not is_permanent_failure(Unprintable())
    text = Failure(caused(Unprintable(), OSError("inner"))).text
    assert text == "Unprintable: (its message cannot be read); caused by OSError: inner"


def test_the_outermost_verdict_among_the_explicit_causes_decides() -> None:
    assert is_permanent_failure(caused(RuntimeError(), Reject("bounced")))
    assert is_permanent_failure(caused(Reject("bounced"), RetryLater(1)))
    assert not is_permanent_failure(caused(RetryLater(1), MalformedEvent()))

    error = RuntimeError("while handling a rejection")
    error.__context__ = Reject("bounced")
    assert not is_permanent_failure(error)


def test_the_summary_has_only_messages_that_the_library_wrote() -> None:
    class Leaking(BaseModel):
        total: int

        @field_serializer("total")
        def refuse(self, _: int) -> int:
            raise ValueError("hunter2")

    outbox = RecordingOutbox(CONTRACTS)
    with pytest.raises(Refused) as unknown:
        outbox.append(None, "no.such.contract", "a", payload={})
    with pytest.raises(Refused, match="hunter2") as unwritable:
        outbox.append(None, "shop.order.placed", "a", payload=Leaking(total=1))
    with pytest.raises(MalformedEvent) as borrowed:
        raise MalformedEvent("hunter2")

    assert Failure(unknown.value).summary.startswith("Refused: no.such.contract is refused: ")
    assert [Failure(raised.value).summary for raised in (unwritable, borrowed)] == ["Refused", "MalformedEvent"]
