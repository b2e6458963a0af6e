"""`run_handlers`, and the snippets of docs/guides/python.md that send mail and test a workflow."""

import asyncio
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any

import asyncpg
import django.db
import httpx
import psycopg
import pytest
from conftest import new_database
from django.test import TestCase

from countersign import Event, EventType, Inbox, Reject, RetryLater, outside_transaction
from countersign.testing import TooManyEvents, prepare_database, run_handlers, run_handlers_async

import frameworks
from frameworks import outbox
from test_countersign import prepare

inbox = Inbox("billing")


@dataclass
class OrderPlaced:
    total: int


ORDER_PLACED = EventType("shop.order.placed", OrderPlaced, version=2)


@pytest.fixture(scope="module")
def url(url: str) -> Iterator[str]:
    """A database of its own, because the mark for tests stays."""
    with new_database() as own:
        with psycopg.connect(own) as connection:
            prepare(connection)
        django.db.connection.close()
        frameworks.configure_django(own)
        yield own
        django.db.connection.close()
        frameworks.configure_django(url)


@pytest.fixture
def connection(url: str) -> Iterator[psycopg.Connection]:
    with psycopg.connect(url, autocommit=True) as connection:
        with connection.transaction():
            prepare_database(connection)
        yield connection


def place(connection: psycopg.Connection, *orders: str) -> None:
    with connection.transaction():
        for order in orders:
            outbox.append(connection, ORDER_PLACED, order, payload=OrderPlaced(1))


def test_runs_appended_caused_and_scheduled_events_in_order(connection: psycopg.Connection) -> None:
    def follow_up(connection: psycopg.Connection, event: Event[OrderPlaced]) -> None:
        if event.aggregate_id == "a":
            tomorrow = datetime.now(UTC) + timedelta(days=1)
            outbox.schedule(connection, tomorrow, ORDER_PLACED, "reminder", event.payload)
            outbox.append(connection, ORDER_PLACED, "caused", payload=event.payload, caused_by=event)

    def run(**options: Any) -> list[str | None]:
        return [event.aggregate_id for event in run_handlers(connection, inbox, {ORDER_PLACED: follow_up}, **options)]

    place(connection, "a", "b")
    assert [run(limit=3), run(), run(scheduled=True)] == [["a", "b", "caused"], [], ["reminder"]]


def test_stops_handlers_that_append_for_ever(connection: psycopg.Connection) -> None:
    place(connection, "a")
    with pytest.raises(TooManyEvents, match="limit of 3"):
        run_handlers(connection, inbox, lambda connection, _: place(connection, "a"), limit=3)
    assert connection.execute("SELECT count(*) FROM countersign.inbox_receipt").fetchone() == (3,)


def test_runs_asynchronous_handlers(url: str, connection: psycopg.Connection) -> None:
    async def bill(connection: asyncpg.Connection, event: Event[OrderPlaced]) -> None:
        await connection.execute("INSERT INTO orders VALUES ($1)", event.aggregate_id)

    async def main() -> None:
        await run_handlers_async(own := await asyncpg.connect(url), inbox, {ORDER_PLACED: bill})
        await own.close()

    place(connection, "a")
    asyncio.run(main())
    assert connection.execute("DELETE FROM orders RETURNING id").fetchall() == [("a",)]


@pytest.mark.usefixtures("connection")
def test_works_inside_the_transaction_of_a_django_test_case() -> None:
    from django.db import connection, transaction

    def place_order(order: str) -> None:
        with transaction.atomic():
            outbox.append(connection, ORDER_PLACED, order, payload=OrderPlaced(1))

    def bill(_: object, event: Event[OrderPlaced]) -> None:
        frameworks.DjangoOrder.objects.create(id=event.aggregate_id, total=event.payload.total)

    atomics = TestCase._enter_atomics()
    try:
        place_order("order-1")
        applied = run_handlers(connection, Inbox("billing"), {ORDER_PLACED: bill})
        assert [event.aggregate_id for event in applied] == ["order-1"]

        place_order("order-2")
        assert len(run_handlers(connection, inbox, outside_transaction(lambda _: None))) == 1
        assert frameworks.DjangoOrder.objects.count() == 1
    finally:
        TestCase._rollback_atomics(atomics)
    assert frameworks.DjangoOrder.objects.count() == 0


def test_the_guides_mail_handler(connection: psycopg.Connection) -> None:
    statuses, keys = [429, 422, 500, 200], []

    def respond(request: httpx.Request) -> httpx.Response:
        keys.append(request.headers["idempotency-key"])
        return httpx.Response(statuses.pop(0))

    provider = httpx.Client(transport=httpx.MockTransport(respond), base_url="http://localhost")

    @outside_transaction
    def send_receipt(event: Event[OrderPlaced]) -> None:
        mail = {"template": "receipt", "order": event.aggregate_id}
        response = provider.post("/mail", json=mail, headers={"Idempotency-Key": event.id}, timeout=10)
        if response.status_code == 429:
            raise RetryLater(timedelta(minutes=1))
        if response.status_code == 422:
            raise Reject("the address does not exist")
        response.raise_for_status()

    place(connection, "a")
    for error in RetryLater, Reject, httpx.HTTPStatusError:
        with pytest.raises(error):
            run_handlers(connection, inbox, {ORDER_PLACED: send_receipt})
    [event] = run_handlers(connection, inbox, {ORDER_PLACED: send_receipt})
    assert keys == [event.id] * 4
