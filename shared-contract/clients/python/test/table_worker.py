"""The worker that app-bootstrap/tests/workers/README.md describes. Its argument is the kind of connection."""

import asyncio
import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from contextlib import nullcontext
from typing import Any

from countersign import Event, Inbox

KIND = sys.argv[1]
URL = os.environ["DATABASE_URL"]
POOL = int(os.environ["POOL"])
CONCURRENCY = int(os.environ["CONCURRENCY"])
CONTRACT = os.environ["CONTRACT"]
inbox = Inbox(os.environ["SUBSCRIPTION"])


class InnerCause(Exception):
    pass


class Unprintable(Exception):
    def __str__(self) -> str:
        raise ValueError


class Odd(BaseException):
    """It is no `Exception`, is false, and fails on every attribute that it lacks."""

    def __bool__(self) -> bool:
        return False

    def __getattr__(self, name: str) -> Any:
        raise KeyError(name)


def fail(kind: str | None) -> None:
    outer, inner = RuntimeError("outer secret"), InnerCause("inner secret")
    match kind:
        case "crash":
            os.kill(os.getpid(), signal.SIGKILL)
        case "wrapped":
            raise outer from inner
        case "cyclic":
            raise outer from outer
        case "unprintable":
            raise Unprintable
        case "exit":
            sys.exit(1)
        case "odd":
            raise Odd


def execute(connection: Any, sql: str) -> Any:
    if KIND.startswith("django"):
        with connection.cursor() as cursor:
            return cursor.execute(sql)
    if KIND.startswith("sqlalchemy"):
        from sqlalchemy import text

        return connection.execute(text(sql))
    return connection.execute(sql)


def insert(connection: Any, event: Event) -> Any:
    values = f"'{event.aggregate_id}', {event.sequence}"
    return execute(connection, f"INSERT INTO effect (aggregate, sequence) VALUES ({values})")


def announce(event: Event) -> Any:
    """Returns the payload to act on."""
    print(f"started {event.aggregate_id}\n", end="")
    return {} if "IGNORE_PAYLOADS" in os.environ else event.payload


def handle(connection: Any, event: Event) -> None:
    insert(connection, event)
    payload = announce(event)

    if "sql" in payload:
        execute(connection, payload["sql"])
    if seconds := payload.get("sleep", 0) + payload.get("block", 0):
        time.sleep(seconds)
    fail(payload.get("fail"))


async def handle_async(connection: Any, event: Event) -> None:
    await insert(connection, event)
    payload = announce(event)

    if "sql" in payload:
        await execute(connection, payload["sql"])
    if "sleep" in payload:
        await asyncio.sleep(payload["sleep"])
    if "block" in payload:
        time.sleep(payload["block"])  # noqa: ASYNC251
    fail(payload.get("fail"))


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
    inbox.run(lender(), {CONTRACT: handle}, concurrency=CONCURRENCY, stop=stop)


async def run_async() -> None:
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    await inbox.run_async(await async_lender(), {CONTRACT: handle_async}, concurrency=CONCURRENCY, stop=stop)


if "async" in KIND:
    asyncio.run(run_async())
else:
    run()
