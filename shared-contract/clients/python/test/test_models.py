"""Parses payloads into dataclasses and Pydantic models."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, time
from decimal import Decimal
from enum import Enum
from typing import Annotated, Any, Literal, NewType
from uuid import UUID

import pydantic
import pytest

from countersign import _to_json
from countersign._models import Mismatch, parse_payload


class Status(Enum):
    PAID = "paid"


class Strict(pydantic.BaseModel, strict=True):
    at: datetime
    counts: dict[str, int] = {}


@dataclass
class Card:
    id: str


@dataclass
class Account:
    id: str
    iban: str
    parent: Account | None = None
    tags: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        if not self.iban.startswith("DE"):
            raise ValueError(self.iban)


NOW = datetime(2026, 3, 4, 5, 6, 7, 890_000, UTC)


def parse(annotation: Any, value: object) -> Any:
    return parse_payload(make_dataclass("Model", [("value", annotation)]), {"value": value}).value


@pytest.mark.parametrize(("annotation", "value"), [
    (int, 2**70), (float, 1.5), (bool, False), (str, "é"), (Any, [{"a": None}]), (Decimal, Decimal("19.90")),
    (UUID, UUID(int=1)), (datetime, NOW), (date, NOW.date()), (time, NOW.timetz()), (Status, Status.PAID),
    (Literal["a", 1], 1), (int | None, None), (list[Card], [Card("a")]), (Sequence[int], [1]), (list, [1, "a"]),
    (tuple[int, ...], (1, 2)), (tuple[int, str], (1, "a")), (frozenset[Status], frozenset(Status)),
    (dict[int, Card], {1: Card("a")}), (Mapping[str, date], {"a": NOW.date()}), (NewType("Sku", str), "tea"),
    (Annotated[Decimal, "money"], Decimal(1)), (Strict, Strict(at=NOW)), (Card | Account, Card("a")),
    (Card | Account, Account("a", "DE1", Account("b", "DE2"))),
])
def test_reads_what_an_append_writes(annotation: Any, value: object) -> None:
    parsed = parse(annotation, json.loads(_to_json(value)))
    assert (type(parsed), parsed) == (type(value), value)


@pytest.mark.parametrize(("annotation", "sent", "value"), [
    (int, 2.0, 2), (float, 2, 2.0), (Decimal, 19.9, Decimal("19.9")), (datetime, "2026-03-04T05:06:07.89Z", NOW),
    (Account, {"id": "a", "iban": "DE1", "added": 1}, Account("a", "DE1")),
])
def test_reads_what_other_languages_write(annotation: Any, sent: object, value: object) -> None:
    assert repr(parse(annotation, sent)) == repr(value)


@pytest.mark.parametrize(("annotation", "sent", "finding"), [
    (int, True, ": expected int"), (int, 1.5, ": expected int"), (int, "1", ": expected int"),
    (str, None, ": expected str"), (Decimal, "NaN", ": expected Decimal"), (Decimal, "x", ": expected Decimal"),
    (UUID, 1, ": expected UUID"), (Status, "due", ": expected Status"), (Literal[1], True, ": expected Literal"),
    (list[str], "ab", ": expected list"), (tuple[int, int], [1], ": expected tuple"),
    (list[Card] | None, [{}], "/0/id: missing"), (int | str, [], ": matches no type of the union"),
    (dict[str, int], {"ada": "x"}, "/*: expected int"), (Account, {"id": "a", "iban": "FR1"}, ": expected Account"),
    (Strict, {"at": NOW.isoformat(), "counts": {"ada@example.org": "x"}}, "/counts/*: int_type"),
])
def test_names_the_field_and_never_the_value(annotation: Any, sent: object, finding: str) -> None:
    with pytest.raises(Mismatch) as raised:
        parse(annotation, sent)
    assert str(raised.value) == f"payload/value{finding}"


def test_an_unsupported_annotation_is_not_the_payloads_fault() -> None:
    with pytest.raises(TypeError, match="payload/value .* Pydantic"):
        parse(complex | None, "1")
