"""Event types, handler sets and `caused_by`."""

import asyncio
import subprocess
import sys
import traceback
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import psycopg
import pydantic
import pytest
from test_request_ids import CASES

from countersign import (
    Event,
    EventType,
    Inbox,
    InvalidPayload,
    MissingHandler,
    NewEvent,
    Outbox,
    Refused,
    is_permanent_failure,
)
from countersign.testing import RecordingOutbox, signed_webhook

from test_countersign import CONTRACTS

Query = Callable[..., list[Any]]


@dataclass
class Placed:
    total: int


class PlacedModel(pydantic.BaseModel):
    amount: int = pydantic.Field(alias="total")


CONTRACT = "shop.order.placed"
PLACED = EventType(CONTRACT, Placed, version=2)
PLACED_MODEL = EventType(CONTRACT, PlacedModel, version=2)
LATER = datetime(2100, 1, 1, tzinfo=UTC)
ENVELOPES = "SELECT envelope_bytes FROM countersign.outbox_event ORDER BY position"
RECEIPTS = "SELECT event_id FROM countersign.inbox_receipt"

outbox, inbox = Outbox(CONTRACTS), Inbox("billing")


@pytest.fixture
def connection(url: str, query: Query) -> Iterator[psycopg.Connection]:
    with psycopg.connect(url) as connection:
        yield connection


def webhook(contract: str | EventType[Any] = PLACED, payload: Any = '{"total":7}', **options: Any) -> Event:
    body, _ = signed_webhook("A" * 32, NewEvent(contract, "order-1", payload=payload, **options))
    return Event.from_webhook(body)


def record(value: bytes | None, contract: str | None = CONTRACT, version: int = 2) -> Event:
    headers = {"id": "e-1", "aggregate-id": "order-1", "contract-id": contract, "payload-version": str(version)}
    return Event.from_kafka(SimpleNamespace(value=value, headers=headers, timestamp=0))


def bill(connection: psycopg.Connection, event: Event[Placed]) -> None:
    connection.execute("INSERT INTO orders VALUES (%s, %s)", [event.aggregate_id, event.payload.total])


def stored(connection: psycopg.Connection) -> list[Event]:
    return [Event.from_webhook(envelope) for envelope, in connection.execute(ENVELOPES)]


def test_an_event_type_gives_the_contract_and_the_version(connection: psycopg.Connection) -> None:
    outbox.append(connection, PLACED, "a", payload=Placed(1))
    outbox.append_many(connection, [NewEvent(PLACED_MODEL, "a", payload=PlacedModel(total=2))])
    outbox.schedule(connection, LATER, PLACED, "a", Placed(3))
    outbox.schedule_by_key(connection, "reminder", LATER, PLACED, "a", Placed(4))

    assert [(event.contract, event.version, event.payload) for event in stored(connection)] == [
        (CONTRACT, 2, {"total": 1}), (CONTRACT, 2, {"total": 2})]
    scheduled = connection.execute("SELECT contract_id, payload_version FROM countersign.outbox_scheduled")
    assert scheduled.fetchall() == [(CONTRACT, 2)] * 2
    connection.rollback()


@pytest.mark.parametrize(("options", "finding"), [
    ({"version": 1}, "version: the event type has version 2"), ({"caused_by": "e-1"}, "caused_by: must be a received")])
def test_a_wrong_option_aborts_the_transaction(
    connection: psycopg.Connection, options: dict[str, Any], finding: str,
) -> None:
    with pytest.raises(Refused, match=f"^{CONTRACT} is refused: {finding}"):
        outbox.append(connection, PLACED, "a", payload=Placed(1), **options)
    assert connection.info.transaction_status.name == "INERROR"


def test_the_type_checker_rejects_a_wrong_payload() -> None:
    # --strict reports a `type: ignore` that suppresses nothing.
    subprocess.run([sys.executable, "-m", "mypy", "test/typed_program.py"], cwd=Path(__file__).parents[1], check=True)


def test_each_handler_gets_its_own_payload_type(connection: psycopg.Connection) -> None:
    payloads = []

    def note(_connection: object, event: Event) -> None:
        payloads.append(event.payload)

    handlers = {CONTRACT: note, PLACED: note, EventType(CONTRACT, PlacedModel, version=3): note}
    for version in (1, 2, 3):
        event = webhook(CONTRACT, {"total": 7, "added": True}, version=version)
        assert [inbox.handle(connection, event, handlers) for _ in range(2)] == [True, False]

    assert payloads == [{"total": 7, "added": True}, Placed(7), PlacedModel(total=7)]


def test_asynchronous_handlers(url: str, query: Query) -> None:
    async def bill(connection: psycopg.AsyncConnection, event: Event[Placed]) -> None:
        await connection.execute("INSERT INTO orders VALUES ('a', %s)", [event.payload.total])

    async def main() -> list[bool]:
        async with await psycopg.AsyncConnection.connect(url) as connection:
            events = webhook(), record(b"{}", "shop.order.paid")
            return [await inbox.handle_async(connection, event, {PLACED: bill}) for event in events]

    assert (asyncio.run(main()), query("SELECT total FROM orders")) == ([True, False], [7])


@pytest.mark.parametrize("event_type", [PLACED, PLACED_MODEL], ids=["dataclass", "pydantic"])
def test_an_invalid_payload_is_a_permanent_failure(
    connection: psycopg.Connection, query: Query, event_type: EventType[Any],
) -> None:
    event = webhook(payload={"total": "hunter2"})
    with pytest.raises(InvalidPayload, match=rf"{CONTRACT} v2 .* Placed(Model)?: payload/total: ") as raised:
        inbox.handle(connection, event, {event_type: bill})

    assert is_permanent_failure(raised.value)
    assert "hunter2" not in "".join(traceback.format_exception(raised.value))
    assert query(RECEIPTS) == []


@pytest.mark.parametrize(("event", "problem"), [
    (webhook(CONTRACT, version=3), f"version 3 of {CONTRACT}"),
    (record(b'{"total":7}', version=3), f"version 3 of {CONTRACT}"),
    (webhook("shop.order.paid"), "the contract shop.order.paid"),
    (Event("e-1", b"", contract="shop.order.paid", payload={"total": 7}), "the contract shop.order.paid"),
    (record(b'{"total":7}', contract=None), "names no contract"),
])
def test_a_missing_handler_is_a_temporary_failure(
    connection: psycopg.Connection, query: Query, event: Event, problem: str,
) -> None:
    with pytest.raises(MissingHandler, match=problem) as raised:
        inbox.handle(connection, event, {PLACED: bill})
    assert not is_permanent_failure(raised.value)

    assert inbox.handle(connection, event, lambda *_: None)
    assert not inbox.handle(connection, event, {PLACED: bill}), "a duplicate needs no handler"


def test_a_kafka_consumer_ignores_a_contract_without_a_handler(connection: psycopg.Connection, query: Query) -> None:
    event = record(b"{}", "shop.order.paid")
    assert not inbox.handle(connection, event, {PLACED: bill})
    assert not inbox.handle(connection, replace(event, written_at=None), {PLACED: bill})
    assert query(RECEIPTS) == []


def test_a_tombstone_is_not_parsed(connection: psycopg.Connection) -> None:
    payloads = []
    assert inbox.handle(connection, record(None), {PLACED: lambda _, event: payloads.append(event.payload)})
    assert payloads == [None]


@pytest.mark.parametrize(("handlers", "problem"), [
    ({}, "is empty"), ({Placed: bill}, "EventType or a contract name"), ({PLACED: None}, "not callable"),
    ({PLACED: bill, PLACED_MODEL: bill}, f"two handlers for version 2 of {CONTRACT}"),
])
def test_rejects_a_wrong_handler_set(connection: psycopg.Connection, handlers: dict[Any, Any], problem: str) -> None:
    with pytest.raises(TypeError, match=problem):
        inbox.handle(connection, record(b"{}", "shop.order.paid"), handlers)


@pytest.mark.parametrize(("arguments", "version"), [((Placed, CONTRACT), 1), ((CONTRACT, dict), 1),
                                                    ((CONTRACT, Placed(1)), 1), ((CONTRACT, Placed), "2")])
def test_rejects_a_wrong_event_type(arguments: tuple[Any, Any], version: Any) -> None:
    with pytest.raises(TypeError, match="an event type"):
        EventType(*arguments, version=version)


def test_an_event_inherits_from_its_cause(connection: psycopg.Connection) -> None:
    cause = webhook(event_id="e-1", correlation_id="request-1", tenant_id="acme")
    explicit = {"correlation_id": "request-2", "causation_id": "command-2", "tenant_id": "globex"}

    outbox.append(connection, PLACED, "a", payload=Placed(1), caused_by=cause)
    outbox.append_many(connection, [
        NewEvent(PLACED, "a", payload=Placed(1), caused_by=cause, **explicit),
        NewEvent(PLACED, "a", payload=Placed(1), caused_by=Event("e-2", b""))])
    scheduled = outbox.schedule(connection, LATER, PLACED, "a", Placed(1), caused_by=cause)

    assert [(event.correlation_id, event.causation_id, event.tenant_id) for event in stored(connection)] == [
        ("request-1", "e-1", "acme"), tuple(explicit.values()), ("e-2", "e-2", None)]
    assert outbox.cancel_scheduled(connection, scheduled, tenant_id="acme")


def test_a_strict_outbox_normalizes_inherited_ids_but_no_tenant(connection: psycopg.Connection) -> None:
    for given in CASES:
        outbox.append(connection, PLACED, "a", payload=Placed(1), caused_by=Event(given, b"", correlation_id=given))
    assert [(event.correlation_id, event.causation_id) for event in stored(connection)] == [
        (expected, expected) for expected in CASES.values()]

    with pytest.raises(Refused, match="tenant_id: must be"):
        outbox.append(connection, PLACED, "a", payload=Placed(1), caused_by=Event("e-1", b"", "a b"))


def test_a_recording_outbox_records_the_resolved_event() -> None:
    recorder, cause = RecordingOutbox(CONTRACTS), Event("e-1", b"", "acme")
    for total in (1, 2):
        recorder.schedule_by_key(None, "reminder", LATER, PLACED, "a", Placed(total), caused_by=cause)

    [event] = recorder.events
    assert (event.contract, event.payload) == (CONTRACT, {"total": 2})
    assert event.options == {"version": 2, "correlation_id": "e-1", "causation_id": "e-1", "tenant_id": "acme"}
