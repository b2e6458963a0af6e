"""The FastAPI receiver of docs/guides/python.md. Its test needs neither Kafka nor a relay."""

import asyncio
import os
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from decimal import Decimal

from fastapi import FastAPI, Request
from fastapi.responses import PlainTextResponse
from httpx import ASGITransport, AsyncClient
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession, create_async_engine

from countersign import Event, EventType, Inbox, NewEvent
from countersign.testing import prepare_database_async, signed_webhook

from frameworks import sqlalchemy_url

SECRET = "whsec_" + "A" * 32


@dataclass
class OrderPlaced:
    total: Decimal


ORDER_PLACED = EventType("shop.order.placed", OrderPlaced)


def create_app(engine: AsyncEngine) -> FastAPI:
    @asynccontextmanager
    async def lifespan(_: FastAPI) -> AsyncIterator[None]:
        async with AsyncSession(engine) as session:
            await inbox.check_handlers_async(session, {ORDER_PLACED: bill})
        yield

    app, inbox = FastAPI(lifespan=lifespan), Inbox("billing")

    async def bill(session: AsyncSession, event: Event[OrderPlaced]) -> None:
        values = {"order": event.aggregate_id, "total": event.payload.total}
        await session.execute(text("INSERT INTO bills VALUES (:order, :total)"), values)

    @app.post("/events")
    async def receive(request: Request) -> PlainTextResponse:
        body = await request.body()  # the signature covers the raw bytes, so do not declare a model
        async with AsyncSession(engine) as session:
            response = await inbox.handle_webhook_async(SECRET, request.headers, body, session, {ORDER_PLACED: bill})
        return PlainTextResponse(response.text, response.status)

    return app


def test_bills_the_largest_event_once(empty_url: str) -> None:
    migrate = ["countersign", "migrate", "--only", "receipts", "--database", "secret://env/DATABASE_URL"]
    subprocess.run(migrate, env={**os.environ, "DATABASE_URL": empty_url}, check=True)
    engine = create_async_engine(sqlalchemy_url(empty_url, "asyncpg"))
    event = NewEvent("shop.order.placed", "order-1", 1, {"customer": "x" * 1_048_588, "total": "19.90", "lines": []})
    body, headers = signed_webhook(SECRET, event)

    async def post(body: bytes, headers: dict[str, str]) -> int:
        app = create_app(engine)
        transport = ASGITransport(app, raise_app_exceptions=False)
        client = AsyncClient(transport=transport, base_url="http://localhost")
        async with app.router.lifespan_context(app), client:
            return (await client.post("/events", content=body, headers=headers)).status_code

    async def main() -> None:
        assert await post(body, headers) == 500  # the table is missing
        async with engine.begin() as connection:
            await prepare_database_async(connection)
            await connection.execute(text("CREATE TABLE bills (id text PRIMARY KEY, total numeric)"))
        assert [await post(body, headers), await post(body, headers)] == [200, 200]
        assert await post(body.replace(b"19.90", b"0.01"), headers) == 401
        assert await post(*signed_webhook(SECRET, event)) == 422  # a second event for the same order
        assert await post(*signed_webhook(SECRET, NewEvent("shop.order.placed", "order-2", payload={}))) == 422
        assert await post(*signed_webhook(SECRET, NewEvent("shop.order.paid", "order-2", payload={}))) == 500
        async with engine.connect() as connection:
            assert (await connection.execute(text("TABLE bills"))).all() == [("order-1", Decimal("19.90"))]
        await engine.dispose()

    asyncio.run(main())
