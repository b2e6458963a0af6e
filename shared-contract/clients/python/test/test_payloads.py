"""Models as payloads, schema identity, and the recording outbox."""

import asyncio
import json
import subprocess
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from ipaddress import IPv4Address
from pathlib import Path
from typing import Annotated, Any, Literal
from uuid import UUID

import psycopg
import pydantic
import pytest
from pydantic import AnyUrl, BaseModel, Field, SecretStr, computed_field

from countersign import Outbox, Refused
from countersign._identity import json_sha256
from countersign.testing import RecordedEvent, RecordingOutbox

from test_countersign import CONTRACTS, SHARED

NOW = datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC)


class Size(Enum):
    SMALL = "s"


class Cat(BaseModel):
    kind: Literal["cat"] = "cat"
    kittens: list[Cat] = []


class Dog(BaseModel):
    kind: Literal["dog"] = "dog"


class Open(BaseModel, extra="allow"):
    pass


class Everything(BaseModel):
    order_id: UUID = Field(UUID(int=1), serialization_alias="orderId")
    amounts: list[Decimal] = [Decimal(text) for text in ("42.50", "-1", "1E+3", "0E-8")]
    price: Decimal = Field(Decimal("1.50"), max_digits=5, decimal_places=2, gt=0)
    ratio: float = Field(0.3, multiple_of=0.1, lt=1)
    large: int = 2**70
    note: str | None = None
    code: str = Field("AB-1", pattern=r"^[A-Z]{2}-\d+$")
    at: datetime = NOW
    local_clock: time = NOW.time()
    day: date = NOW.date()
    clock: time = NOW.timetz()
    spans: list[timedelta] = [timedelta(days=400, seconds=1.5), timedelta(seconds=-1), timedelta()]
    size: Size = Size.SMALL
    pet: Annotated[Cat | Dog, Field(discriminator="kind")] = Cat(kittens=[Cat()])
    pair: tuple[int, str] = (1, "a")
    tags: set[str] = {"a"}
    counts: dict[int, int] = {1: 2}
    sizes: dict[Size, bool] = {Size.SMALL: True}
    anything: Any = {"a": [None]}
    free: dict[str, Any] = {"a": {"b": 1}}
    extras: Open = Open(a=1)
    link: AnyUrl = AnyUrl("https://example.org/ü?q=a")
    address: IPv4Address = IPv4Address("192.0.2.1")
    file: Path = Path("/a")
    raw: bytes = b"abc"
    password: SecretStr = SecretStr("a")

    @computed_field
    def doubled(self) -> int:
        return self.large * 2


class Lax(BaseModel):
    at: datetime = NOW.replace(tzinfo=None)
    link: AnyUrl = AnyUrl("https://example.org/?q=a|b")


def import_model(model: type[BaseModel], directory: Path) -> tuple[RecordingOutbox, str]:
    """Returns an outbox with the model's contract, and the report of the import."""
    (directory / "model.json").write_text(json.dumps(model.model_json_schema(mode="serialization")))
    add = "contracts add --name shop.model.saved --to shop-events --aggregate order --schema model.json"
    for arguments in ("init", add):
        done = subprocess.run(
            ["countersign", *arguments.split()], cwd=directory, text=True, stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT, check=False)
        assert done.returncode == 0, done.stdout
    return RecordingOutbox(directory / "messaging/contracts"), done.stdout


def test_a_model_satisfies_its_imported_schema(tmp_path: Path) -> None:
    outbox, _ = import_model(Everything, tmp_path)
    outbox.append(None, "shop.model.saved", 1, None, Everything())
    assert outbox.events[0].payload["orderId"] == str(UUID(int=1))


def test_the_import_warns_about_values_that_will_be_rejected(tmp_path: Path) -> None:
    outbox, report = import_model(Lax, tmp_path)
    with pytest.raises(Refused) as refused:
        outbox.append(None, "shop.model.saved", 1, None, Lax())
    assert sorted(refused.value.findings) == ["payload/at: format date-time", "payload/link: format uri"]
    assert "/properties/at: warning" in report and "/properties/link: warning" in report


def test_serializes_dataclasses_and_nested_models(tmp_path: Path) -> None:
    @pydantic.dataclasses.dataclass
    class Aliased:
        unit_price: Decimal = Field(serialization_alias="unitPrice")

    @dataclass(slots=True)
    class Plain:
        values: tuple[Any, ...]

    (tmp_path / "any.v1.schema.json").write_text("{}")
    outbox, aliased = RecordingOutbox(tmp_path), Aliased(Decimal("1.50"))
    outbox.append(None, "any", 1, None, aliased)
    outbox.append(None, "any", 1, None, Plain((Plain(()), aliased, Dog(), Size.SMALL, {1}, NOW.timetz())))
    assert [event.payload for event in outbox.events] == [
        {"unitPrice": "1.50"},
        {"values": [{"values": []}, {"unitPrice": "1.50"}, {"kind": "dog"}, "s", [1], "03:04:05+00:00"]},
    ]


@pytest.mark.parametrize("number", [float("nan"), float("-inf")])
def test_rejects_a_number_that_pydantic_would_write_as_null(tmp_path: Path, number: float) -> None:
    class Reading(BaseModel):
        unit_price: float | None = Field(None, serialization_alias="unitPrice")
        samples: dict[str, list[Any]] = {}

    class AsText(Reading, ser_json_inf_nan="strings"):
        pass

    @pydantic.dataclasses.dataclass
    class Point:
        x: float

    (tmp_path / "any.v1.schema.json").write_text("{}")
    outbox = RecordingOutbox(tmp_path)
    lossy = {
        "Reading.unitPrice": Reading(unit_price=number), "Point.x": {"points": [Point(number)]},
        "Reading.samples": Reading(samples={"hunter2": [None, (number,)]})}
    for field, payload in lossy.items():
        with pytest.raises(Refused, match=f"payload: {field} has NaN or an infinity"):
            outbox.append(None, "any", 1, payload=payload)

    outbox.append(None, "any", 1, payload=Reading(samples={"a": [None, 1.5]}))
    outbox.append(None, "any", 1, payload=AsText(unit_price=number, samples={"a": [None]}))
    assert [event.payload["unitPrice"] for event in outbox.events] == [None, json.dumps(number)]


def test_an_unknown_option_comes_with_the_right_name() -> None:
    with pytest.raises(Refused, match="correlationId: no such option; did you mean correlation_id"):
        RecordingOutbox(CONTRACTS).append(None, "shop.order.placed", 7, 1, {"total": 1}, version=2, correlationId="a")


def test_recording_outbox_keeps_only_valid_events() -> None:
    outbox = RecordingOutbox(CONTRACTS)
    with pytest.raises(Refused, match="payload/total: required"):
        outbox.append(None, "shop.order.placed", 7, 1, {}, version=2)
    with pytest.raises(Refused, match="not in the contracts directory"):
        outbox.append(None, "shop.order.placed", 7, 1, {"total": 1}, version=9)
    event_id = asyncio.run(outbox.append_async(None, "shop.order.placed", 7, 1, {"total": 1}, version=2))
    assert outbox.events == [RecordedEvent(event_id, "shop.order.placed", "7", 1, {"total": 1}, {"version": 2})]


def test_schema_identity_matches_the_golden_vectors() -> None:
    for vector in json.loads((SHARED / "golden/schema-identity.json").read_text("utf-8")):
        assert {json_sha256(json.loads(text)) for text in vector["texts"]} == {vector["json_sha256"]}


def test_a_schema_that_is_not_utf8_is_named_with_the_remedy(tmp_path: Path) -> None:
    (tmp_path / "a.b.v1.schema.json").write_text("{}", "utf-16")
    with pytest.raises(ValueError, match=r"a\.b\.v1\.schema\.json: not valid UTF-8; save the file as UTF-8"):
        Outbox(tmp_path)


def test_only_formatting_may_differ_from_the_published_schema(
    url: str, query: Callable[..., list[Any]], tmp_path: Path,
) -> None:
    file = tmp_path / "shop.order.placed.v2.schema.json"
    schema = json.loads((CONTRACTS / file.name).read_text("utf-8"))
    with psycopg.connect(url) as connection:
        file.write_text(json.dumps(schema, indent="\t", sort_keys=True), "utf-8-sig")
        Outbox(tmp_path).append(connection, "shop.order.placed", "a", 1, {"total": 1}, version=2)
        connection.commit()
        file.write_text(json.dumps({**schema, "required": []}))
        with pytest.raises(Refused, match="schema_sha256"):
            Outbox(tmp_path).append(connection, "shop.order.placed", "a", 2, {"total": 1}, version=2)
    assert query("SELECT vouched FROM countersign.outbox_event") == [True]
