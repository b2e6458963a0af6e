"""A typed handler gets the value that was appended."""

import json
from collections import OrderedDict, deque
from collections.abc import Callable, Iterator
from dataclasses import InitVar, dataclass, field, make_dataclass, replace
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum, IntEnum, IntFlag, StrEnum
from threading import Lock
from typing import Any, Final, Literal, NamedTuple, NewType, NotRequired, TypedDict
from uuid import UUID, uuid4

import psycopg
import pydantic
import pytest

from countersign import Event, EventType, Inbox, InvalidPayload, NewEvent
from countersign.testing import signed_webhook

from test_countersign import SHARED

Read = Callable[..., Any]
CASES = json.loads((SHARED / "golden/typed-payloads.json").read_text("utf-8"))
DIGITS = "1.123456789012345678"


def event_of(payload: Any) -> Event:
    return Event.from_webhook(signed_webhook("A" * 32, NewEvent("a.b", "a", payload=payload))[0])


@pytest.fixture(scope="module")
def read(url: str) -> Iterator[Read]:
    """Returns the payload that a handler of the model gets."""
    def read(model: Any, payload: Any) -> Any:
        seen, event = [], payload if isinstance(payload, Event) else event_of(payload)
        Inbox("billing").handle(connection, event, {EventType("a.b", model): lambda _, event: seen.append(event)})
        return seen[0].payload

    with psycopg.connect(url) as connection:
        yield read
        connection.execute("DELETE FROM countersign.inbox_receipt")


def as_dataclass(annotation: Any, *default: object) -> Any:
    return make_dataclass("Model", [("value", annotation, *default)])


def as_pydantic(annotation: Any, *default: object) -> Any:
    return pydantic.create_model("Model", value=(annotation, *(default or [...])))


@dataclass
class Charge:
    kind: Literal["charge"]
    cents: int


@dataclass
class Refund:
    kind: Literal["refund"]
    cents: int


# For each model of the shared file, its type and how a value is described.
MODELS: dict[str, tuple[Any, Callable[[Any], str]]] = {
    "integer": (int, repr),
    "double": (float, repr),
    "decimal": (Decimal, str),
    "any": (Any, json.dumps),
    "time": (datetime, lambda at: f"{round(at.timestamp() * 1000)} {at.utcoffset() // timedelta(minutes=1)}"),
    "union": (Charge | Refund, lambda payment: f"{type(payment).__name__.lower()} {payment.cents}"),
    "optional": (str | None, lambda text: text or "none"),
}


@pytest.mark.parametrize("wrap", [as_dataclass, as_pydantic])
@pytest.mark.parametrize("case", CASES, ids=lambda case: f"{case['model']}: {case['name']}")
def test_reads_the_shared_payloads(read: Read, wrap: Any, case: dict[str, Any]) -> None:
    annotation, describe = MODELS[case["model"]]
    model = wrap(annotation, None) if case["model"] == "optional" else wrap(annotation)

    if case["reads"] is None:
        with pytest.raises(InvalidPayload):
            read(model, case["payload"])
    else:
        expected = repr(float(case["reads"])) if annotation is float else case["reads"]
        assert describe(read(model, case["payload"]).value) == expected


@dataclass(frozen=True, slots=True)
class Identified:
    id: UUID = field(default_factory=uuid4, init=False)


@dataclass
class Deposit:
    cents: int
    kind: str = field(default="deposit", init=False)


@dataclass
class Withdrawal:
    cents: int
    kind: str = field(default="withdrawal", init=False)


@dataclass
class Card:
    id: str


@dataclass
class Account:
    id: str
    iban: str | None = None


class Line(TypedDict):
    price: Decimal
    note: NotRequired[str]


class Point(NamedTuple):
    x: Decimal
    y: int = 0


@dataclass
class Box[T]:
    items: list[T]


@dataclass
class Dated[T](Box[date]):
    extra: T


class Page[T](TypedDict):
    first: T


class Level(IntEnum):
    LOW = 1


class Size(StrEnum):
    SMALL = "s"


class Rate(Enum):
    FULL = Decimal("0.19")


class Access(IntFlag):
    READ = 1
    WRITE = 2


class Sku(str):
    pass


type Tree[T] = T | list[Tree[T]]
UserId = NewType("UserId", int)
DAY = date(2026, 3, 4)
MIDNIGHT = datetime(2026, 3, 4, tzinfo=UTC)


@pytest.mark.parametrize(("annotation", "value"), [
    (Identified, Identified()), (Deposit | Withdrawal, Withdrawal(1)), (Deposit | Withdrawal, Deposit(1)),
    (list[Deposit] | list[Withdrawal], [Withdrawal(1)]), (Account | Card, Card("a")), (Card | Account, Account("a")),
    (datetime | date, DAY), (date | datetime, MIDNIGHT), (datetime | date, MIDNIGHT.replace(tzinfo=None)),
    (Decimal | str, "007"), (Decimal | str, "1e3"), (Decimal | str, Decimal("7.50")), (UUID | str, "0" * 32),
    (float | int, 2**60 + 1), (float | int, 3), (int | float, 3.0), (Decimal | int, 3), (Decimal | float, 0.5),
    (list[float] | list[int], [1]), (dict[str, float | int], {"a": 1}), (Any, [0.5, {"a": 1.5}]),
    (Line, {"price": Decimal(1)}), (Point, Point(Decimal(1), 2)), (Box[UUID], Box([UUID(int=1)])),
    (Dated[Decimal], Dated([DAY], Decimal(1))), (Page[date], {"first": DAY}), (Box, Box([1])),
    (Tree[date], [DAY, [[DAY]]]), (frozendict[str, date], frozendict(a=DAY)), (OrderedDict[str, int], OrderedDict(a=1)),
    (dict[UserId, str], {1: "a"}), (dict[Level, str], {Level.LOW: "a"}), (dict[Size, str], {Size.SMALL: "a"}),
    (dict[Literal[1], str], {1: "a"}), (dict[float, str], {1.5: "a"}), (dict[bool, str], {True: "a"}),
    (Rate, Rate.FULL), (Access, Access.READ | Access.WRITE), (Sku, Sku("tea")), (Final[int], 1),
], ids=repr)
def test_a_dataclass_gets_the_appended_value(read: Read, annotation: Any, value: object) -> None:
    model = as_dataclass(annotation)
    received = read(model, model(value)).value
    assert (type(received), repr(received)) == (type(value), repr(value))


@pytest.mark.parametrize(("annotation", "text", "value"), [
    (Point, '{"x": "1"}', Point(Decimal(1))), (deque[int], "[1]", deque([1])), (Literal[1], "1.0", 1),
    (Decimal, "1e400", Decimal("1e400")), (float | Decimal, DIGITS, Decimal(DIGITS)),
])
def test_a_dataclass_reads_what_other_languages_write(read: Read, annotation: Any, text: str, value: object) -> None:
    assert repr(read(as_dataclass(annotation), f'{{"value": {text}}}').value) == repr(value)


@pytest.mark.parametrize(("annotation", "text"), [
    (float, "1e400"), (int, "1e999999999"), (int, "3.0000000000000000001")])
def test_a_number_that_the_type_cannot_hold_is_invalid(read: Read, annotation: Any, text: str) -> None:
    with pytest.raises(InvalidPayload):
        read(as_dataclass(annotation), f'{{"value": {text}}}')


class Price(pydantic.BaseModel, strict=True):
    amount: Decimal = pydantic.Field(alias="unitPrice", gt=0)


@pytest.mark.parametrize("wrap", [as_dataclass, as_pydantic])
@pytest.mark.parametrize(("annotation", "text", "value"), [
    (Decimal | None, DIGITS, Decimal(DIGITS)),
    (dict[str, list[Decimal]], f'{{"a": [{DIGITS}]}}', {"a": [Decimal(DIGITS)]}),
    (tuple[float, Decimal], f"[{DIGITS}, {DIGITS}]", (float(DIGITS), Decimal(DIGITS))),
    (Card | Price, f'{{"unitPrice": {DIGITS}}}', Price(unitPrice=Decimal(DIGITS))),
    (Line, f'{{"price": {DIGITS}}}', {"price": Decimal(DIGITS)}), (int, "1152921504606846977.0", 2**60 + 1),
])
def test_a_json_number_keeps_its_digits(read: Read, wrap: Any, annotation: Any, text: str, value: object) -> None:
    assert read(wrap(annotation), f'{{"value": {text}}}').value == value


def test_an_untyped_payload_keeps_plain_floats_and_may_be_replaced(read: Read) -> None:
    event = event_of(f'{{"value": {DIGITS}}}')
    assert type(event.payload["value"]) is float
    assert read(as_dataclass(Decimal), replace(event, payload={"value": 2.5})).value == Decimal("2.5")
    assert read(as_dataclass(bool), replace(event_of({"value": 1}), payload={"value": True})).value is True


@pytest.mark.parametrize(("model", "value"), [
    (Line, {"price": Decimal(1)}), (Box[date], Box([DAY])), (Identified, Identified())])
def test_an_event_type_takes_any_record(read: Read, model: Any, value: object) -> None:
    assert read(model, value) == value


def test_a_dataclass_computes_the_fields_that_json_does_not_have(read: Read) -> None:
    @dataclass
    class Order:
        cents: InitVar[int]
        total: Decimal = field(init=False)
        lock: Lock = field(default_factory=Lock, init=False)

        def __post_init__(self, cents: int) -> None:
            self.total = Decimal(cents) / 100

    order = read(Order, {"cents": 1990, "lock": "none"})
    assert (order.total, order.lock.locked()) == (Decimal("19.9"), False)


@dataclass
class Sum:
    left: Sum | Negation | None
    right: int


@dataclass
class Negation:
    left: Sum | Negation | None


def test_a_deep_recursive_union_is_read_in_linear_time(read: Read) -> None:
    value = None
    for _ in range(50):
        value = Negation(value)
    assert read(Negation, value) == value
