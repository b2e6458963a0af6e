"""`Inbox.run` and `run_async`. Every pool has one connection for four slots. The tests insert the requests."""

import asyncio
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import AsyncExitStack, ExitStack, closing, nullcontext, suppress
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import asyncpg
import django.db
import psycopg
import psycopg2
import pytest
from psycopg_pool import AsyncConnectionPool, ConnectionPool
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker
from test_handlers import pooled_url  # noqa: F401 (a fixture)

from countersign import Event, EventType, HandlerMismatch, Inbox, NewEvent
from countersign.testing import signed_webhook

from frameworks import sqlalchemy_url, wait_until
from test_countersign import prepare

Query = Callable[..., list[Any]]
ONE_CONNECTION = {"pool_size": 1, "max_overflow": 0}
ORDERS = "SELECT id FROM orders ORDER BY id"
INBOX_ROWS = "SELECT event_id FROM countersign.inbox_consumption ORDER BY event_id"
FAILURES = "SELECT array[is_permanent::text, excerpt] FROM countersign.inbox_request WHERE is_permanent IS NOT NULL"
# An offer that was given back expires after two seconds, unless `serve` extends it.
KEEP_OFFERS = "UPDATE countersign.inbox_request SET expires_at = 'infinity' WHERE NOT is_claimed RETURNING 1"
OTHER_SESSIONS = "FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()"
DRIVERS = ["psycopg", "asyncpg", *(pytest.param(name, marks=pytest.mark.extended) for name in (
    "psycopg2", "django", "sqlalchemy-session", "sqlalchemy-core", "psycopg-async", "sqlalchemy-session-async",
    "sqlalchemy-core-async"))]


@dataclass
class Script:
    """What the handler does after it has inserted an order."""

    sql: str = ""
    error: str = ""
    waits: bool = False


PLACED = EventType("shop.order.scripted", Script)


class Worker:
    """Runs a worker in a thread."""

    def __init__(self, driver: str, url: str) -> None:
        self.driver, self.url = driver, url
        self.options: dict[str, Any] = {"concurrency": 4}
        self.pool_size = 1
        self.has_returned = False
        self.handlers: Any = {PLACED: self.handle_async if "async" in driver else self.handle}
        self.stop: Any = asyncio.Event() if "async" in driver else threading.Event()
        self.release = threading.Event()
        self.started: list[str] = []
        self.succeeded: list[str] = []
        self.ended: list[str] = []
        self.result: Future[None] | None = None

    def start(self, run: Callable[[], None] | None = None) -> Future[None]:
        """The thread is a daemon, so a worker that never returns fails its test, and cannot block the exit."""
        def work() -> None:
            try:
                result.set_result(run() if run else asyncio.run(self.run_async()) if is_async else self.run())
            except BaseException as error:  # noqa: BLE001
                result.set_exception(error)

        result, is_async = Future[None](), "async" in self.driver
        self.result = result
        threading.Thread(target=work, daemon=True).start()
        return result

    def close(self) -> None:
        self.release.set()
        self.stop.set()
        if self.result:
            self.result.exception(30)

    def run(self) -> None:
        with ExitStack() as stack:
            if self.driver == "psycopg":
                options = {"row_factory": psycopg.rows.dict_row}
                pool = ConnectionPool(self.url, min_size=self.pool_size, kwargs=options)
                connect: Any = stack.enter_context(pool).connection
            elif self.driver.startswith("sqlalchemy"):
                engine = create_engine(sqlalchemy_url(self.url, "psycopg"), **ONE_CONNECTION)
                stack.callback(engine.dispose)
                connect = sessionmaker(engine) if "session" in self.driver else engine.connect
            else:
                connect = {
                    "django": lambda: nullcontext(django.db.connection),
                    "psycopg2": lambda: closing(psycopg2.connect(self.url))}[self.driver]
            Inbox("billing").run(connect, self.handlers, stop=self.stop, **self.options)
            self.has_returned = True

    async def run_async(self) -> None:
        async with AsyncExitStack() as stack:
            if self.driver == "asyncpg":
                connect = (await stack.enter_async_context(
                    asyncpg.create_pool(self.url, min_size=1, max_size=self.pool_size))).acquire
            elif self.driver == "psycopg-async":
                connect = (await stack.enter_async_context(
                    AsyncConnectionPool(self.url, min_size=self.pool_size, open=False))).connection
            else:
                engine = create_async_engine(sqlalchemy_url(self.url, "asyncpg"), **ONE_CONNECTION)
                stack.push_async_callback(engine.dispose)
                connect = async_sessionmaker(engine) if "session" in self.driver else engine.connect
            await Inbox("billing").run_async(connect, self.handlers, stop=self.stop, **self.options)
            self.has_returned = True

    def execute(self, connection: Any, sql: str) -> Any:
        if self.driver in ("django", "psycopg2"):
            return connection.cursor().execute(sql)
        return connection.execute(text(sql) if self.driver.startswith("sqlalchemy") else sql)

    def handle(self, connection: Any, event: Event[Script]) -> None:
        self.execute(connection, f"INSERT INTO orders VALUES ('{event.id}')")
        self.started.append(event.id)
        try:
            if event.payload.waits:
                self.release.wait()
            if event.payload.sql:
                self.execute(connection, event.payload.sql)
            self.succeeded.append(event.id)
        finally:
            self.ended.append(event.id)
        if event.payload.error:
            raise RuntimeError(event.payload.error)

    async def handle_async(self, connection: Any, event: Event[Script]) -> None:
        await self.execute(connection, f"INSERT INTO orders VALUES ('{event.id}')")
        self.started.append(event.id)
        try:
            if event.payload.waits:
                await asyncio.to_thread(self.release.wait)
            if event.payload.sql:
                await self.execute(connection, event.payload.sql)
            self.succeeded.append(event.id)
        finally:
            self.ended.append(event.id)
        if event.payload.error:
            raise RuntimeError(event.payload.error)


@pytest.fixture(params=DRIVERS)
def worker(request: pytest.FixtureRequest, url: str, query: Query) -> Iterator[Worker]:
    with closing(Worker(request.param, url)) as worker:
        yield worker
    query("WITH requests AS (DELETE FROM countersign.inbox_request)"
          " DELETE FROM countersign.inbox_consumption RETURNING 1")


def offer(
    query: Query, event_id: str, payload: Any = None, *, contract: str = PLACED.contract, version: int = 1,
    seconds: float = 60,
) -> None:
    body, _ = signed_webhook("A" * 32, NewEvent(contract, "a", 1, payload or {}, event_id=event_id, version=version))
    query(
        "INSERT INTO countersign.inbox_request (consumer_id, effect_generation, tenant_scope, event_id, contract_id,"
        " envelope_sha256, headers, body, time_limit, expires_at) VALUES ('billing', 0, 'system', %s, %s, sha256(%s),"
        " %s, %s, %s * interval '1 second', now() + interval '1 hour')"
        " RETURNING pg_notify(countersign.request_channel(consumer_id), '')",
        [event_id, contract, body, '{"countersign-attempt": "2"}', body, seconds])


def wait_for_orders(query: Query, *ids: str) -> None:
    wait_until(lambda: len(query(INBOX_ROWS)) >= len(ids))
    assert query(ORDERS) == query(INBOX_ROWS) == list(ids)


def test_applies_each_event_once_with_its_inbox_row(worker: Worker, query: Query) -> None:
    ids = [f"e-{number}" for number in range(10)]
    offer(query, "other", contract="shop.order.paid")
    for event_id in ids:
        offer(query, event_id)
    worker.start()

    wait_for_orders(query, *ids)
    assert sorted(worker.started) == ids
    assert query("SELECT event_id FROM countersign.inbox_request WHERE NOT is_claimed") == ["other"]
    assert query("SELECT event_id FROM countersign.inbox_receipt") == []


def test_a_single_handler_gets_every_contract(worker: Worker, query: Query) -> None:
    handler = worker.handlers[PLACED]
    worker.handlers = lambda connection, event: handler(connection, Event(event.id, b"", payload=Script()))
    offer(query, "other", contract="shop.order.paid")
    worker.start()
    wait_for_orders(query, "other")


def test_records_each_kind_of_failure(worker: Worker, query: Query, caplog: pytest.LogCaptureFixture) -> None:
    cases = [
        ({"error": "hunter2\0"}, 1, "false", "RuntimeError: hunter2\ufffd"),
        ({"sql": "SELECT CAST('hunter2' AS integer)"}, 1, "true", "hunter2"),
        ({"waits": "hunter2"}, 1, "true", "InvalidPayload: "),
        ({}, 2, "false", "MissingHandler: no handler for version 2"),
        ({"sql": "COMMIT"}, 1, "false", "TransactionEnded: "),
        ({"sql": "ROLLBACK"}, 1, "false", "TransactionEnded: "),
    ]
    for number, (payload, version, _, _) in enumerate(cases):
        offer(query, f"e-{number}", payload, version=version)
    worker.start()

    wait_until(lambda: len(query(FAILURES) + query(INBOX_ROWS)) == len(cases))
    assert query(ORDERS) == query(INBOX_ROWS) == []
    failures = query(f"{FAILURES} ORDER BY event_id")
    for (is_permanent, excerpt), (*_, expected, part) in zip(failures, cases, strict=True):
        assert is_permanent == expected and part in excerpt
    assert "event 'e-0' (shop.order.scripted, attempt 2) failed with RuntimeError" in caplog.text
    assert "hunter2" not in caplog.text and "recording its failure" not in caplog.text


def test_rolls_back_a_withdrawn_request(worker: Worker, query: Query, caplog: pytest.LogCaptureFixture) -> None:
    offer(query, "withdrawn", {"waits": True})
    worker.start()
    wait_until(lambda: worker.started)
    query("DELETE FROM countersign.inbox_request RETURNING 1")
    worker.release.set()

    offer(query, "next")
    wait_for_orders(query, "next")
    wait_until(lambda: "expired or was withdrawn" in caplog.text)


def test_a_hung_handler_loses_its_connection_and_its_slot(worker: Worker, query: Query) -> None:
    offer(query, "hung", {"waits": True, "sql": "INSERT INTO orders VALUES ('late')"}, seconds=1)
    worker.start()
    wait_until(lambda: worker.started)
    offer(query, "next")
    wait_for_orders(query, "next")

    worker.stop.set()
    if "async" not in worker.driver:  # asyncio.run waits for the test's own thread
        worker.result.result(30)
    worker.release.set()
    wait_until(lambda: "hung" in worker.ended)
    assert (query(ORDERS), query(FAILURES)) == (["next"], [])
    assert worker.succeeded == ["next"]  # the late INSERT did not run on another connection


@pytest.mark.extended
def test_closes_the_connection_of_a_handler_that_lifts_the_servers_timeout(worker: Worker, query: Query) -> None:
    def handle(connection: Any, _: Event) -> None:
        worker.execute(connection, "SET LOCAL idle_in_transaction_session_timeout = 0")
        worker.started.append("hung")
        worker.release.wait()

    async def handle_async(connection: Any, _: Event) -> None:
        await worker.execute(connection, "SET LOCAL idle_in_transaction_session_timeout = 0")
        worker.started.append("hung")
        while not worker.release.is_set():
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(0.01)

    worker.handlers = handle_async if "async" in worker.driver else handle
    offer(query, "hung", seconds=1)
    worker.start()
    wait_until(lambda: worker.started)
    wait_until(lambda: not query(f"SELECT pid {OTHER_SESSIONS} AND state = 'idle in transaction'"))


def test_stopping_waits_for_the_running_handler(worker: Worker, query: Query) -> None:
    offer(query, "slow", {"waits": True})
    worker.options["concurrency"] = 1  # otherwise a claim waits for the connection
    result = worker.start()
    wait_until(lambda: worker.started)
    worker.stop.set()
    time.sleep(0.25)
    assert not worker.has_returned

    worker.release.set()
    result.result(30)
    assert query(ORDERS) == query(INBOX_ROWS) == ["slow"]


def test_recovers_from_a_lost_connection(worker: Worker, query: Query, caplog: pytest.LogCaptureFixture) -> None:
    offer(query, "cut", {"sql": "SELECT pg_terminate_backend(pg_backend_pid())"})
    worker.start()
    wait_until(lambda: query(FAILURES))
    assert query(FAILURES)[0][0] == "false"

    with psycopg.connect(worker.url) as blocker:
        blocker.execute("LOCK countersign.inbox_handler")
        wait_until(lambda: query(f"SELECT pg_terminate_backend(pid) {OTHER_SESSIONS} AND wait_event_type = 'Lock'"))
    offer(query, "next")
    wait_for_orders(query, "next")
    assert "cannot claim requests" in caplog.text


def test_reads_a_body_that_is_too_large_for_the_claim(worker: Worker, query: Query) -> None:
    offer(query, "large", {"sql": "SELECT 1" + " " * 50_000})
    worker.start()
    wait_for_orders(query, "large")


def test_only_handlers_use_the_default_isolation(worker: Worker, query: Query) -> None:
    level = "current_setting('transaction_isolation')"
    with psycopg.connect(worker.url, autocommit=True) as connection:
        database = f"ALTER DATABASE {connection.info.dbname}"
        connection.execute(f"{database} SET default_transaction_isolation = serializable")
        connection.execute(f"ALTER TABLE countersign.inbox_request ADD CONSTRAINT isolation"
                           f" CHECK (NOT is_claimed OR {level} = 'read committed')")
        try:
            offer(query, "e", {"sql": f"SELECT CAST({level} AS integer)"})
            worker.start()
            wait_until(lambda: query(FAILURES))
        finally:
            connection.execute("ALTER TABLE countersign.inbox_request DROP CONSTRAINT isolation")
            connection.execute(f"{database} RESET default_transaction_isolation")
    assert '"serializable"' in query(FAILURES)[0][1]


@pytest.mark.parametrize("worker", ["psycopg"], indirect=True)
def test_outlives_a_failing_pool_and_gives_back_what_it_cannot_start(worker: Worker, query: Query) -> None:
    """The pool first fails for the claimed request, and then is too slow for it."""
    tokens: set[str] = set()

    def connect() -> Any:
        query(KEEP_OFFERS)
        claimed = query("SELECT token FROM countersign.inbox_request WHERE is_claimed")
        if claimed and claimed[0] not in tokens:
            tokens.add(claimed[0])
            if len(tokens) == 1:
                raise TypeError("a passing error")
            if len(tokens) == 2:
                worker.release.wait()
        return psycopg.connect(worker.url)

    offer(query, "e", seconds=4)
    with closing(worker):
        worker.start(lambda: Inbox("billing").run(connect, worker.handlers, concurrency=1, stop=worker.stop))
        wait_for_orders(query, "e")
    assert len(tokens) >= 3 and worker.started == ["e"]


@pytest.mark.extended
@pytest.mark.parametrize("worker", ["psycopg"], indirect=True)
def test_applies_events_although_every_connection_is_slow(worker: Worker, query: Query) -> None:
    def connect() -> Any:
        query(KEEP_OFFERS)
        time.sleep(1.5 if query("SELECT 1 FROM countersign.inbox_request WHERE is_claimed") else 0)
        return psycopg.connect(worker.url)

    offer(query, "e", seconds=4)
    with closing(worker):
        worker.start(lambda: Inbox("billing").run(connect, worker.handlers, concurrency=1, stop=worker.stop))
        wait_for_orders(query, "e")


@pytest.mark.parametrize("driver", ["psycopg", "asyncpg"])
def test_a_missing_schema_or_role_is_raised_with_its_remedy(
    driver: str, url: str, empty_url: str, monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("countersign._worker._SCHEMA_WAIT", 0.1)
    as_business = f"{url}?options=-crole%3Dcountersign_business"
    for target, remedy in (empty_url, "database of `countersign serve`"), (as_business, "GRANT countersign_consumer"):
        with closing(Worker(driver, target)) as worker:
            assert remedy in worker.start().exception(30).__notes__[0]


@pytest.mark.extended
def test_checks_its_handlers_against_a_schema_that_appears_late(
    empty_url: str, caplog: pytest.LogCaptureFixture,
) -> None:
    with closing(Worker("psycopg", empty_url)) as worker:
        worker.handlers = {EventType("shop.order.placed", Script, version=2): worker.handle}
        result = worker.start()
        wait_until(lambda: "countersign migrate" in caplog.text)

        with psycopg.connect(empty_url, autocommit=True) as connection, connection.transaction():
            prepare(SimpleNamespace(execute=connection.execute, commit=lambda: None))
        assert isinstance(result.exception(60), HandlerMismatch)


def test_rejects_wrong_arguments(url: str) -> None:
    inbox, handlers = Inbox("billing"), {PLACED: print}
    engine = create_engine(sqlalchemy_url(url, "psycopg"))
    for connect, problem in (engine, "pool.connection"), (engine.begin, "not begin"), (nullcontext, "not a connection"):
        with pytest.raises(TypeError, match=problem):
            inbox.run(connect, handlers)
    with pytest.raises(ValueError, match="concurrency"):
        inbox.run(engine.connect, handlers, concurrency=0)
    with pytest.raises(TypeError, match=r"inbox\.run\("):
        asyncio.run(inbox.run_async(sessionmaker(engine), handlers))
    engine.dispose()


def test_run_names_run_async_for_an_asynchronous_pool(url: str) -> None:
    engine = create_async_engine(sqlalchemy_url(url, "asyncpg"))
    for connect in async_sessionmaker(engine), engine.connect, AsyncConnectionPool(url, open=False).connection:
        with pytest.raises(TypeError, match=r"await inbox\.run_async"):
            Inbox("billing").run(connect, {PLACED: print})


@pytest.mark.extended
@pytest.mark.parametrize("worker", ["psycopg2"], indirect=True)
def test_works_behind_pgbouncer(pooled_url: str, worker: Worker, query: Query) -> None:  # noqa: F811
    worker.url = pooled_url
    test_applies_each_event_once_with_its_inbox_row(worker, query)


@pytest.mark.extended
def test_the_guides_worker_applies_an_event_and_stops(url: str, query: Query) -> None:
    tests = Path(__file__).parent
    environment = {**os.environ, "DATABASE_URL": url, "PYTHONPATH": str(tests.parent)}

    with psycopg.connect(url, autocommit=True) as connection, ExitStack() as stack:
        connection.execute("CREATE TABLE bills (id text, total numeric)")
        stack.callback(connection.execute, "DROP TABLE bills; DELETE FROM countersign.inbox_consumption")
        offer(query, "e", {"total": "1.50"}, contract="shop.order.placed")

        process = stack.enter_context(subprocess.Popen([sys.executable, tests / "billing_worker.py"], env=environment))
        stack.callback(process.kill)
        wait_until(lambda: query("SELECT total::text FROM bills") == ["1.50"])
        process.send_signal(signal.SIGINT)
        assert process.wait(30) == 0
