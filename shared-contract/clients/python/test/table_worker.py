"""The program that app-bootstrap/tests/workers/README.md describes. Its argument is the kind of connection."""

import asyncio
import os
import signal
import sys
import threading
from collections.abc import Callable
from contextlib import nullcontext
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import psycopg
from table_handlers import handle, handle_async, handlers, say

from countersign import Inbox

KIND = sys.argv[1]
URL = os.environ["DATABASE_URL"]
POOL = int(os.environ["POOL"])
OPTIONS: dict[str, Any] = {"concurrency": int(os.environ["CONCURRENCY"])}
if "STOP_SECONDS" in os.environ:
    OPTIONS["stop_timeout"] = float(os.environ["STOP_SECONDS"])
inbox = Inbox(os.environ["SUBSCRIPTION"])


def print_spans() -> None:
    from opentelemetry import trace
    from opentelemetry.sdk.trace import ReadableSpan, SpanProcessor, TracerProvider

    class Printer(SpanProcessor):
        def on_end(self, span: ReadableSpan) -> None:
            ids = f"{span.context.trace_id:032x}", f"{span.context.span_id:016x}"
            parent = f"{span.parent.span_id:016x}" if span.parent else ""
            attributes = (span.attributes.get(name, "") for name in ("messaging.message.id", "error.type"))
            say("span " + "|".join([span.name, span.kind.name.lower(), *ids, parent, *attributes]))

    provider = TracerProvider()
    provider.add_span_processor(Printer())
    trace.set_tracer_provider(provider)


def sqlalchemy_lender(create_engine: Any, sessionmaker: Any, driver: str) -> Any:
    engine = create_engine(f"postgresql+{driver}://{URL.partition('://')[2]}", pool_size=POOL, max_overflow=0)
    return sessionmaker(engine) if "session" in KIND else engine.connect


def django_lender() -> Callable[[], Any]:
    import django
    from django.conf import settings
    from django.db import connection
    from psycopg.conninfo import conninfo_to_dict

    options: dict[str, Any] = conninfo_to_dict(URL)
    if KIND == "django-pool":
        options["pool"] = {"min_size": POOL}
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname"), "OPTIONS": options}
    settings.configure(DATABASES={"default": database})
    django.setup()
    return lambda: nullcontext(connection)


def lender() -> Any:
    if KIND == "psycopg":
        from psycopg_pool import ConnectionPool

        return ConnectionPool(URL, min_size=POOL, open=True).connection
    if KIND.startswith("django"):
        return django_lender()

    from sqlalchemy import create_engine, orm

    return sqlalchemy_lender(create_engine, orm.sessionmaker, "psycopg")


async def async_lender() -> Any:
    if KIND == "asyncpg":
        import asyncpg

        return (await asyncpg.create_pool(URL, min_size=POOL, max_size=POOL)).acquire
    if KIND == "psycopg-async":
        from psycopg_pool import AsyncConnectionPool

        pool = AsyncConnectionPool(URL, min_size=POOL, open=False)
        await pool.open()
        return pool.connection

    from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

    return sqlalchemy_lender(create_async_engine, async_sessionmaker, "asyncpg")


def run() -> None:
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    inbox.run(lender(), handlers(handle), stop=stop, **OPTIONS)


async def run_async() -> None:
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    await inbox.run_async(await async_lender(), handlers(handle_async), stop=stop, **OPTIONS)


class Receiver(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        with psycopg.connect(URL) as connection:
            status, text = inbox.handle_webhook(os.environ["SECRET"], self.headers, body, connection, handlers(handle))

        self.send_response(status)
        self.send_header("content-length", str(len(text.encode())))
        self.end_headers()
        self.wfile.write(text.encode())


def serve_webhook() -> None:
    with ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Receiver) as server:
        say("listening")
        server.serve_forever()


def run_test_helper() -> None:
    from countersign.testing import run_handlers

    with psycopg.connect(URL) as connection:
        for event in run_handlers(connection, inbox, handlers(handle), scheduled="SCHEDULED" in os.environ):
            say(f"applied {event.aggregate_id}")


if "OTEL" in os.environ:
    print_spans()

if os.environ.get("MODE") == "webhook":
    serve_webhook()
elif os.environ.get("MODE") == "test":
    run_test_helper()
elif "async" in KIND:
    asyncio.run(run_async())
else:
    run()
