"""What a worker stores and logs about an error."""

from asyncpg import SerializationError

from countersign import is_permanent_failure
from countersign._failures import Failure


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
    assert failure.types == "RuntimeError, caused by ValueError, caused by OSError"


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
