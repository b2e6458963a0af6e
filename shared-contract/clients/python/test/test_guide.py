"""The snippets of docs/guides/python.md. Those for consumers are in test_consumers.py."""

import asyncio
import re
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from textwrap import indent
from typing import Any

import asyncpg
import psycopg
import psycopg2
import pytest
from pydantic import BaseModel
from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

import frameworks
from frameworks import EVENT_TOTALS, Order, sqlalchemy_url
from test_countersign import SHARED

# isort: split
from countersign import Outbox

outbox = Outbox("messaging/contracts")

class Placed(BaseModel):
    total: float


@pytest.fixture
def placed(query: Callable[..., list[Any]]) -> Callable[[], bool]:
    return lambda: query("SELECT total FROM orders") == query(EVENT_TOTALS) == [42]


def test_django(placed: Callable[[], bool]) -> None:
    Order = frameworks.DjangoOrder
    from django.db import connection, transaction

    with transaction.atomic():
        order = Order.objects.create(id="order-1", total=42)
        outbox.append(connection, "shop.order.placed", order.id, None, Placed(total=42), version=2)
    connection.close()
    assert placed()


def test_sqlalchemy(url: str, placed: Callable[[], bool]) -> None:
    engine = create_engine(sqlalchemy_url(url, "psycopg"))
    with Session(engine) as session, session.begin():
        session.add(Order(id="order-1", total=42))
        outbox.append(session, "shop.order.placed", "order-1", None, Placed(total=42), version=2)
    engine.dispose()
    assert placed()


def test_sqlalchemy_async(url: str, placed: Callable[[], bool]) -> None:
    async def main() -> None:
        engine = create_async_engine(sqlalchemy_url(url, "asyncpg"))
        async with AsyncSession(engine) as session, session.begin():
            session.add(Order(id="order-1", total=42))
            await outbox.append_async(session, "shop.order.placed", "order-1", None, Placed(total=42), version=2)
        await engine.dispose()

    asyncio.run(main())
    assert placed()


def test_asyncpg(url: str, placed: Callable[[], bool]) -> None:
    async def main() -> None:
        pool = await asyncpg.create_pool(url, min_size=1)
        async with pool.acquire() as connection, connection.transaction():
            await connection.execute("INSERT INTO orders VALUES ($1, $2)", "order-1", 42)
            await outbox.append_async(connection, "shop.order.placed", "order-1", None, Placed(total=42), version=2)
        await pool.close()

    asyncio.run(main())
    assert placed()


def test_psycopg(url: str, placed: Callable[[], bool]) -> None:
    with psycopg.connect(url) as connection:
        connection.execute("INSERT INTO orders VALUES (%s, %s)", ["order-1", 42])
        outbox.append(connection, "shop.order.placed", "order-1", None, Placed(total=42), version=2)
    assert placed()


def test_psycopg2(url: str, placed: Callable[[], bool]) -> None:
    with psycopg2.connect(url) as connection, connection.cursor() as cursor:
        cursor.execute("INSERT INTO orders VALUES (%s, %s)", ["order-1", 42])
        outbox.append(connection, "shop.order.placed", "order-1", None, Placed(total=42), version=2)
    connection.close()
    assert placed()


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


def test_recording_outbox() -> None:
    from countersign.testing import RecordingOutbox

    outbox = RecordingOutbox("messaging/contracts")
    outbox.append(None, "shop.order.placed", "order-1", None, Placed(total=42), version=2)
    assert [event.payload for event in outbox.events] == [{"total": 42}]


def test_every_snippet_is_short_and_comes_from_a_test() -> None:
    sources = "".join(file.read_text("utf-8") for file in Path(__file__).parent.glob("*.py"))
    page = (SHARED.parent / "docs/guides/python.md").read_text("utf-8")
    snippets = re.findall(r"^```python\n(.*?)^```$", page, re.DOTALL | re.MULTILINE)
    assert len(snippets) == 18
    for snippet in snippets:
        assert len(snippet.splitlines()) <= (25 if "process(" in snippet else 10), snippet  # the Kafka recipe is longer
        assert any(indent(snippet, " " * depth) in sources for depth in (0, 4, 8)), snippet
