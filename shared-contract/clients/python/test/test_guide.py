"""The snippets of docs/guides/python.md, with the contract that `countersign init` writes."""

import asyncio
import os
import re
import subprocess
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path
from textwrap import indent
from typing import Any

import asyncpg
import django.db
import psycopg
import psycopg2
import pytest
from conftest import new_database
from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from countersign import EventType, NewEvent, Outbox
from countersign.testing import prepare_database, recording

import frameworks
from frameworks import EVENT_TOTALS, Order, sqlalchemy_url
from test_countersign import SHARED

placed = {"customer": "Ada", "total": "19.90", "lines": [{"sku": "tea", "quantity": 2}]}


@pytest.fixture(scope="module")
def url(url: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Replaces the shared database and the working directory with those of a new project."""
    with new_database() as own, pytest.MonkeyPatch.context() as patch:
        patch.chdir(tmp_path_factory.mktemp("project"))
        for arguments in (["migrate", "--database", "secret://env/DATABASE_URL"], ["init"]):
            subprocess.run(["countersign", *arguments], env={**os.environ, "DATABASE_URL": own}, check=True)
        with psycopg.connect(own) as connection:
            connection.execute("CREATE TABLE orders (id text PRIMARY KEY, total numeric)")
            prepare_database(connection, "messaging/contracts")
        django.db.connection.close()
        frameworks.configure_django(own)
        yield own
        frameworks.configure_django(url)


@pytest.fixture
def outbox(url: str) -> Outbox:
    return Outbox("messaging/contracts")


@pytest.fixture
def is_stored(query: Callable[..., list[Any]]) -> Callable[[], bool]:
    return lambda: query("SELECT total::text FROM orders") == query(EVENT_TOTALS) == ["19.90"]


def test_django(outbox: Outbox, is_stored: Callable[[], bool]) -> None:
    Order = frameworks.DjangoOrder
    from django.db import connection, transaction

    with transaction.atomic():
        order = Order.objects.create(id="order-1", total=placed["total"])
        outbox.append(connection, "shop.order.placed", order.id, payload=placed)
    connection.close()
    assert is_stored()


def test_sqlalchemy(url: str, outbox: Outbox, is_stored: Callable[[], bool]) -> None:
    engine = create_engine(sqlalchemy_url(url, "psycopg"))
    with Session(engine) as session, session.begin():
        session.add(Order(id="order-1", total=placed["total"]))
        outbox.append(session, "shop.order.placed", "order-1", payload=placed)
    engine.dispose()
    assert is_stored()


def test_sqlalchemy_async(url: str, outbox: Outbox, is_stored: Callable[[], bool]) -> None:
    async def main() -> None:
        engine = create_async_engine(sqlalchemy_url(url, "asyncpg"))
        async with AsyncSession(engine) as session, session.begin():
            session.add(Order(id="order-1", total=placed["total"]))
            await outbox.append_async(session, "shop.order.placed", "order-1", payload=placed)
        await engine.dispose()

    asyncio.run(main())
    assert is_stored()


def test_asyncpg(url: str, outbox: Outbox, is_stored: Callable[[], bool]) -> None:
    async def main() -> None:
        pool = await asyncpg.create_pool(url, min_size=1)
        async with pool.acquire() as connection, connection.transaction():
            await connection.execute("INSERT INTO orders VALUES ($1, $2)", "order-1", placed["total"])
            await outbox.append_async(connection, "shop.order.placed", "order-1", payload=placed)
        await pool.close()

    asyncio.run(main())
    assert is_stored()


def test_psycopg(url: str, outbox: Outbox, is_stored: Callable[[], bool]) -> None:
    with psycopg.connect(url) as connection:
        connection.execute("INSERT INTO orders VALUES (%s, %s)", ["order-1", placed["total"]])
        outbox.append(connection, "shop.order.placed", "order-1", payload=placed)
    assert is_stored()


def test_psycopg2(url: str, outbox: Outbox, is_stored: Callable[[], bool]) -> None:
    with psycopg2.connect(url) as connection, connection.cursor() as cursor:
        cursor.execute("INSERT INTO orders VALUES (%s, %s)", ["order-1", placed["total"]])
        outbox.append(connection, "shop.order.placed", "order-1", payload=placed)
    connection.close()
    assert is_stored()


@pytest.mark.parametrize("after_select", [False, True])
def test_own_deserializer(url: str, query: Callable[..., list[Any]], after_select: bool) -> None:
    from unittest.mock import Mock

    from confluent_kafka.serialization import MessageField, SerializationContext

    from countersign import AlreadyInTransaction, Event, Inbox

    inbox, deserialize = Inbox("billing"), Mock(return_value={"id": "order-1", "total": 42})

    def apply(connection: psycopg.Connection, event: Event) -> None:
        connection.execute("INSERT INTO orders VALUES (%s, %s)", [event.id, event.payload["total"]])

    def handle(message: Any) -> None:
        order = deserialize(message.value(), SerializationContext(message.topic(), MessageField.VALUE))
        inbox.handle(connection, Event(order["id"], message.value(), payload=order), apply)

    acknowledged = 0
    with closing(psycopg.connect(url)) as connection:
        if after_select:
            connection.execute("SELECT")
        for _ in range(2):
            with suppress(AlreadyInTransaction):
                handle(Mock(value=lambda: b"\0\0\0\0\1\xff"))
                acknowledged += 1
    assert (acknowledged, query("SELECT total FROM orders")) == ((0, []) if after_select else (2, [42]))


def test_event_type(url: str, outbox: Outbox, query: Callable[..., list[Any]]) -> None:
    @dataclass
    class OrderPlaced:
        customer: str
        total: Decimal
        lines: list[dict[str, Any]]

    ORDER_PLACED = EventType("shop.order.placed", OrderPlaced, version=1)

    with psycopg.connect(url) as connection:
        outbox.append(connection, ORDER_PLACED, "order-1", payload=OrderPlaced("Ada", Decimal("19.90"), []))
    assert query(EVENT_TOTALS) == ["19.90"]


def test_append_many(url: str, outbox: Outbox, query: Callable[..., list[Any]]) -> None:
    with psycopg.connect(url) as connection:
        ids = outbox.append_many(connection, [
            NewEvent("shop.order.placed", order_id, payload=placed) for order_id in ("order-2", "order-3")])
    assert query("SELECT event_id FROM countersign.outbox_event ORDER BY position") == ids


def test_recording(outbox: Outbox) -> None:
    with recording(outbox) as events:
        outbox.append(None, "shop.order.placed", "order-1", payload=placed)
    assert [event.payload for event in events] == [placed]


def test_recording_outbox(url: str) -> None:
    from countersign.testing import RecordingOutbox

    outbox = RecordingOutbox("messaging/contracts")
    outbox.append(None, "shop.order.placed", "order-1", payload=placed)
    assert [event.payload for event in outbox.events] == [placed]


def test_a_payload_in_place_of_the_sequence_names_the_remedy(url: str, outbox: Outbox) -> None:
    with psycopg.connect(url) as connection, pytest.raises(TypeError, match="payload="):
        outbox.append(connection, "shop.order.placed", "order-1", placed)
    with recording(outbox), pytest.raises(TypeError, match="payload="):
        asyncio.run(outbox.append_async(None, "shop.order.placed", "order-1", placed))
    with pytest.raises(TypeError, match="payload="):
        NewEvent("shop.order.placed", "order-1", placed)


def test_every_snippet_is_short_and_comes_from_a_test() -> None:
    sources = "".join(file.read_text("utf-8") for file in Path(__file__).parent.glob("*.py"))
    page = (SHARED.parent / "docs/guides/python.md").read_text("utf-8")
    snippets = re.findall(r"^```python\n(.*?)^```$", page, re.DOTALL | re.MULTILINE)
    assert len(snippets) == 23
    for snippet in snippets:
        assert len(snippet.splitlines()) <= (25 if re.search(r"process\(|@app", snippet) else 10), snippet
        assert any(indent(snippet, " " * depth) in sources for depth in (0, 4, 8)), snippet
