"""The check of handlers at startup: what it rejects, and the correct programs near each rule."""

import asyncio
import json
import threading
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from dataclasses import dataclass, field
from datetime import date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal, TypedDict
from uuid import UUID, uuid4

import psycopg
import pydantic
import pytest
from pydantic import AliasChoices, AliasPath, BaseModel, Field, model_validator
from pydantic.alias_generators import to_camel
from test_exact_values import (
    Account,
    Box,
    Card,
    Charge,
    Deposit,
    Identified,
    Line,
    Negation,
    Point,
    Refund,
    Size,
    Tree,
    Withdrawal,
    as_dataclass,
    as_pydantic,
)

from countersign import EventType, HandlerMismatch, Inbox, Outbox, external, unchecked
from countersign.testing import RecordingOutbox

from frameworks import FRAMEWORKS
from test_countersign import CONTRACTS

if TYPE_CHECKING:
    from fractions import Fraction

Check = Callable[..., list[str]]
PLACED = "shop.order.placed"
inbox = Inbox("billing")


def bill(*_: object) -> None: ...


@pytest.fixture(scope="module")
def connection(url: str) -> Iterator[psycopg.Connection]:
    with psycopg.connect(url) as connection:
        yield connection


def findings(connection: Any, handlers: Any, contracts: Any = None) -> list[str]:
    try:
        inbox.check_handlers(connection, handlers, contracts)
    except HandlerMismatch as mismatch:
        return mismatch.findings
    return []


@pytest.fixture
def check(connection: psycopg.Connection, tmp_path: Path) -> Check:
    """Returns the findings for a model and its contract's schema."""
    def check(model: Any, schema: object = True) -> list[str]:
        (tmp_path / "a.b.v1.schema.json").write_text(json.dumps(schema))
        assert findings(connection, {EventType("a.b", model): unchecked(bill)}, tmp_path) == []
        return findings(connection, {EventType("a.b", model): bill}, tmp_path)

    return check


def listing(*names: str, **members: object) -> dict[str, Any]:
    return {"type": "object", "properties": dict.fromkeys(names, True) | members}


@dataclass
class Credit:
    cents: int
    kind: str = "credit"


@dataclass
class Debit:
    cents: int
    kind: str = "debit"


class Status(Enum):
    PAID = "paid"


class Weight(TypedDict):
    price: float


@dataclass
class Deferred:
    share: Fraction


@pytest.mark.parametrize("wrap", [as_dataclass, as_pydantic])
@pytest.mark.parametrize("annotation", [
    Credit | Debit, Decimal | str, str | datetime | None, list[UUID | str], Status | str, list[int] | set[int],
    list[Credit] | list[Debit], dict[str, Decimal] | dict[str, str], tuple[int, int] | list[int],
], ids=str)
def test_rejects_a_union_that_json_cannot_tell_apart(check: Check, wrap: Any, annotation: Any) -> None:
    [finding] = check(wrap(annotation))
    assert "a.b.v1, Model: payload/value" in finding and "cannot tell apart" in finding and "unchecked(" in finding


@pytest.mark.parametrize("annotation", [Deposit | Withdrawal, Account | Card], ids=str)
def test_rejects_a_union_that_only_pydantic_confuses(check: Check, annotation: Any) -> None:
    assert check(as_dataclass(annotation)) == []
    assert "cannot tell apart" in check(as_pydantic(annotation))[0]


@pytest.mark.parametrize("wrap", [as_dataclass, as_pydantic])
@pytest.mark.parametrize("annotation", [
    Charge | Refund, Card | Account, datetime | date, float | int, Decimal | int, Decimal | float | None, int | str,
    UUID | Decimal, Literal["auto"] | str, Size | str, list[int] | list[str], Line | Weight, Card | dict[str, Any],
    str | list[str], tuple[int, int] | tuple[int, int, int], Point | Card, Tree[date], Box[Line], Negation, Any,
], ids=str)
def test_accepts_a_type_that_reads_what_it_writes(check: Check, wrap: Any, annotation: Any) -> None:
    assert check(wrap(annotation)) == []


@pytest.mark.parametrize("annotation", [
    Annotated[Charge | Refund, Field(discriminator="kind")], Decimal | Annotated[str, Field(pattern="^[a-z]+$")],
    Annotated[Decimal | str, pydantic.BeforeValidator(str)], timedelta, Path, pydantic.AnyUrl, bytes,
], ids=str)
def test_accepts_what_pydantic_can_read(check: Check, annotation: Any) -> None:
    assert check(as_pydantic(annotation)) == []


@pytest.mark.parametrize(("annotation", "problem"), [
    (complex | None, "cannot be read"), (Box[Path], "cannot be read"), (Deferred, "import it at run time"),
    (dict[tuple[int, int], str], "keys that JSON cannot represent"),
])
def test_rejects_a_type_that_cannot_be_read(check: Check, annotation: Any, problem: str) -> None:
    [finding] = check(as_dataclass(annotation))
    assert problem in finding


class WritesAlias(BaseModel):
    unit_price: int = Field(0, serialization_alias="unitPrice")


class ReadsAlias(BaseModel):
    unit_price: int = Field(0, validation_alias="unitPrice")


class WritesGenerated(BaseModel, alias_generator=pydantic.AliasGenerator(serialization_alias=to_camel)):
    unit_price: int = 0


@pydantic.dataclasses.dataclass
class WritesInDataclass:
    unit_price: int = Field(0, serialization_alias="unitPrice")


@pytest.mark.parametrize("model", [
    WritesAlias, ReadsAlias, WritesGenerated, WritesInDataclass, as_dataclass(list[WritesAlias])])
def test_rejects_a_model_that_cannot_read_the_names_that_it_writes(check: Check, model: Any) -> None:
    [finding] = check(model)
    assert "unit_price is written as" in finding


def test_rejects_a_field_that_pydantic_does_not_restore(check: Check) -> None:
    assert "payload/value/id has init=False" in check(as_pydantic(Identified))[0]


class OneAlias(BaseModel):
    unit_price: int = Field(0, alias="unitPrice")


class Generated(BaseModel, alias_generator=to_camel):
    unit_price: int = 0


class ReadsBoth(BaseModel):
    unit_price: int = Field(0, serialization_alias="unitPrice", validation_alias=AliasChoices("price", "unitPrice"))


class ByName(ReadsAlias, validate_by_name=True):
    pass


class Excluded(BaseModel):
    unit_price: int = Field(0, validation_alias="unitPrice", exclude=True)


class Renames(WritesAlias):
    @model_validator(mode="before")
    @classmethod
    def rename(cls, data: Any) -> Any:
        return {"unit_price": data["unitPrice"]}


class Nested(BaseModel):
    amount: int = Field(validation_alias=AliasPath("unitPrice", "amount"))


@dataclass
class Derived:
    unitPrice: int
    doubled: int = field(default=0, init=False)


@pytest.mark.parametrize("model", [OneAlias, Generated, ReadsBoth, ByName, Excluded, Renames, Derived])
@pytest.mark.parametrize("schema", [True, listing("unitPrice")])
def test_accepts_a_model_that_reads_its_own_names(check: Check, model: Any, schema: object) -> None:
    assert check(model, schema) == []


@pytest.mark.parametrize(("model", "name"), [
    (ReadsAlias, "unitPrice"), (Nested, "unitPrice"), (WritesAlias, "unit_price")])
def test_accepts_a_consumers_model_that_reads_the_contracts_names(check: Check, model: Any, name: str) -> None:
    assert check(model, listing(name)) == []


@pytest.mark.parametrize("wrap", [as_dataclass, as_pydantic])
@pytest.mark.parametrize(("annotation", "value"), [
    (Account, listing("id", "ibna")), (Account | None, {"anyOf": [listing("id"), {"type": "null"}]}),
    (list[Account], {"items": {"$ref": "#/$defs/Card"}}), (dict[str, Account], {"additionalProperties": listing("id")}),
])
def test_rejects_a_member_that_the_contract_lacks(check: Check, wrap: Any, annotation: Any, value: object) -> None:
    [finding] = check(wrap(annotation), listing(value=value) | {"$defs": {"Card": listing("id")}})
    assert "reads the member iban, but the contract lists only " in finding


@pytest.mark.parametrize("schema", [
    {"type": "object"}, listing(), listing("id", "iban", "unread"), listing("id") | {"additionalProperties": True},
    listing("id") | {"additionalProperties": {"type": "string"}}, listing("id") | {"patternProperties": {"^i": {}}},
    listing("id") | {"required": ["iban"]}, {"allOf": [listing("id"), listing("iban")]},
    {"oneOf": [listing("id"), listing("iban")]}, {"anyOf": [listing("id"), {"type": "object"}]},
    listing("id") | {"if": listing("id"), "then": listing("iban")},
    listing("id") | {"$ref": "#bank", "$defs": {"Bank": listing("iban") | {"$anchor": "bank"}}},
], ids=json.dumps)
def test_accepts_a_member_that_the_contract_may_have(check: Check, schema: object) -> None:
    assert check(Account, schema) == []


@dataclass
class Misspelled:
    totl: int = 0


@pytest.mark.parametrize("name", FRAMEWORKS)
def test_compares_the_handlers_with_the_published_contracts(url: str, name: str) -> None:
    handlers = {"shop.order.plcaed": bill, EventType(PLACED, Misspelled, version=2): bill}
    with FRAMEWORKS[name](url) as framework, framework.transaction() as handle:
        check = inbox.check_handlers_async if framework.is_async else inbox.check_handlers
        with pytest.raises(HandlerMismatch) as raised:
            framework.wait(check(handle, handlers))

    assert raised.value.findings == [
        ("shop.order.plcaed: no contract has this name (the nearest is shop.order.placed), so the handler would get no"
         " events; correct the name, or publish the contract. If it is another team's, register external(handler)"),
        ("shop.order.placed.v2, Misspelled: payload/totl reads the member totl, but the contract lists only customer,"
         " total; correct the name, or remove the field. If you mean it, register unchecked(handler)")]


@pytest.mark.parametrize("handlers", [
    bill, {PLACED: bill}, {EventType(PLACED, Misspelled, version=9): bill}, {"crm.customer.created": external(bill)},
    {EventType("crm.customer.created", as_dataclass(Decimal | str)): external(unchecked(bill))},
])
def test_accepts_known_and_external_contracts(connection: psycopg.Connection, handlers: Any) -> None:
    assert findings(connection, handlers) == []


def test_each_mark_exempts_only_its_own_rule(connection: psycopg.Connection) -> None:
    event_type = EventType("crm.customer.created", as_dataclass(Decimal | str))
    assert [len(findings(connection, {event_type: mark(bill)})) for mark in (external, unchecked)] == [1, 1]


def test_a_database_without_contracts_needs_a_directory(empty_url: str) -> None:
    with psycopg.connect(empty_url) as connection:
        counts = [
            len(findings(connection, {PLACED: bill, "shop.order.plcaed": bill}, contracts))
            for contracts in (None, CONTRACTS, Outbox(CONTRACTS))]
    assert counts == [0, 1, 1]


def test_a_failure_of_the_check_refuses_nothing(url: str, caplog: pytest.LogCaptureFixture) -> None:
    (closed := psycopg.connect(url)).close()
    assert findings(closed, {EventType("crm.customer.created", ReadsAlias): bill}, CONTRACTS) == []
    assert "cannot compare the handlers" in caplog.text

    with pytest.raises(TypeError, match="not a synchronous connection"):
        inbox.check_handlers(object(), {PLACED: bill})


def run(connect: Any, handlers: Any) -> None:
    (stop := threading.Event()).set()
    inbox.run(connect, handlers, stop=stop)


def test_a_worker_checks_its_models_when_it_starts(url: str, connection: psycopg.Connection) -> None:
    handlers = {EventType(PLACED, Misspelled, version=2): bill}

    async def run_async() -> None:
        (stop := asyncio.Event()).set()
        async with await psycopg.AsyncConnection.connect(url) as lent:
            await inbox.run_async(lambda: nullcontext(lent), handlers, stop=stop)

    with pytest.raises(HandlerMismatch, match="totl"):
        run(lambda: nullcontext(connection), handlers)
    with pytest.raises(HandlerMismatch, match="totl"):
        asyncio.run(run_async())


def test_a_worker_starts_without_its_contract_or_its_database(url: str, connection: psycopg.Connection) -> None:
    def unreachable() -> psycopg.Connection:
        return psycopg.connect(url, dbname=uuid4().hex)

    run(lambda: nullcontext(connection), {"shop.order.upcoming": bill})
    run(unreachable, {EventType(PLACED, ReadsAlias): bill})
    with pytest.raises(HandlerMismatch, match="cannot tell apart"):
        run(unreachable, {EventType(PLACED, as_dataclass(Decimal | str)): bill})


def test_a_producer_appends_with_a_model_that_a_handler_could_not_read(tmp_path: Path) -> None:
    (tmp_path / "a.b.v1.schema.json").write_text("{}")
    outbox = RecordingOutbox(tmp_path)
    outbox.append(None, EventType("a.b", WritesAlias), "a", payload=WritesAlias(unit_price=1990))
    assert outbox.events[0].payload == {"unitPrice": 1990}
