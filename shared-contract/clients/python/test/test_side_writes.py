"""A handler's writes through Django, while the inbox has another connection."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from typing import Any

import psycopg
import pytest
from asgiref.sync import sync_to_async
from django.core.cache import caches
from django.core.management import call_command
from django.core.management.commands.createcachetable import Command
from django.db import DataError, connection, connections, transaction
from django.test.utils import CaptureQueriesContext, override_settings
from test_worker import FAILURES, PLACED, Worker, offer

from countersign import Event, Inbox, WriteOutsideTransaction, is_permanent_failure, side_writes

from frameworks import DjangoOrder, outbox, wait_until

Query = Callable[..., list[Any]]
ORDERS = "SELECT id || total FROM orders ORDER BY id"
RECEIPTS = "SELECT event_id FROM countersign.inbox_receipt"
EVENT = Event("e-1", b"")
inbox, orders = Inbox("billing"), DjangoOrder.objects


@pytest.fixture
def own(url: str, query: Query) -> Iterator[psycopg.Connection]:
    """The inbox's connection. The table has one order."""
    query("INSERT INTO orders VALUES ('a', 1) RETURNING 1")
    with psycopg.connect(url) as own:
        yield own
    connections.close_all()


def execute(*statements: str, using: str = "default") -> None:
    with connections[using].cursor() as cursor:
        for statement in statements:
            cursor.execute(statement)


def create() -> None:
    orders.create(id="b", total=1)


def catch() -> None:
    with suppress(Exception):
        create()


@transaction.atomic
def after_a_deliberate_write() -> None:
    with side_writes():
        create()
    orders.update(total=2)


def fail_and_read() -> None:
    with suppress(DataError):
        execute("SELECT abs(1 / 0)")
    assert orders.count() == 1


@override_settings(CACHES={"default": {"BACKEND": "django.core.cache.backends.db.DatabaseCache", "LOCATION": "cache"}})
def fill_cache() -> None:
    call_command(Command())
    assert caches["default"].get_or_set("orders", orders.count) == 1


WRITES: dict[str, Callable[[], object]] = {
    "create": create,
    "update": lambda: orders.update(total=2),
    "delete": lambda: orders.all().delete(),
    "bulk_create": lambda: orders.bulk_create([DjangoOrder(id="b", total=1)]),
    "atomic": transaction.atomic(create),
    "caught": catch,
    "caught inside atomic": transaction.atomic(catch),
    "after a deliberate write": after_a_deliberate_write,
    "on_commit": lambda: transaction.on_commit(create),
    "a common table expression": lambda: execute("/* a */ WITH gone AS (DELETE FROM orders) SELECT 1"),
    "a function": lambda: execute(
        "CREATE FUNCTION pg_temp.clear() RETURNS void LANGUAGE sql AS 'DELETE FROM orders'", "SELECT pg_temp.clear()"),
    "a block that commits": lambda: execute("DO 'BEGIN DELETE FROM orders; COMMIT; END'"),
    "an append": transaction.atomic(
        lambda: outbox.append(connection, "shop.order.placed", "a", payload={"total": 1}, version=2)),
}
HARMLESS: dict[str, Callable[[], object]] = {
    "get": lambda: orders.get(id="a"),
    "count": orders.count,
    "a server-side cursor": lambda: next(orders.filter(id__iexact="A").iterator()),
    "get_or_create of an existing row": lambda: orders.get_or_create(id="a"),
    "select_for_update": transaction.atomic(lambda: orders.select_for_update().get(id__iexact="a")),
    "an update of no row": lambda: orders.filter(id="none").update(total=2),
    "a failed read": fail_and_read,
    "a temporary table": lambda: execute("CREATE TEMP TABLE notes (n int)", "INSERT INTO notes VALUES (1)"),
    "an isolation level": transaction.atomic(
        lambda: execute("SET LOCAL work_mem = '8MB'", "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE", "SELECT now()")),
    "a statement that needs autocommit": lambda: execute("VACUUM orders"),
    "an advisory lock": lambda: execute("SELECT pg_advisory_lock(1)", "SELECT pg_advisory_unlock(1)"),
    "the database cache": fill_cache,
    "SQLite": lambda: execute("CREATE TABLE notes (n)", "INSERT INTO notes VALUES (1)", using="sqlite"),
}


@pytest.mark.parametrize("name", WRITES)
def test_rejects_a_write_and_rolls_it_back(own: psycopg.Connection, query: Query, name: str) -> None:
    with pytest.raises(WriteOutsideTransaction, match="'default'.*side_writes") as raised:
        inbox.handle(own, EVENT, lambda *_: WRITES[name]())

    assert not is_permanent_failure(raised.value)
    assert (query(ORDERS), query(RECEIPTS), query("SELECT 1 FROM countersign.outbox_event")) == (["a1"], [], [])
    create()  # outside a handler, the connection works as before


@pytest.mark.parametrize("name", HARMLESS)
def test_accepts_what_writes_nothing_to_the_database(own: psycopg.Connection, query: Query, name: str) -> None:
    assert inbox.handle(own, EVENT, lambda *_: HARMLESS[name]())
    assert (query(ORDERS), query(RECEIPTS)) == (["a1"], ["e-1"])


def test_a_deliberate_write_survives_the_handlers_failure(own: psycopg.Connection, query: Query) -> None:
    def handler(*_: object) -> None:
        with side_writes():
            create()
        raise LookupError

    with pytest.raises(LookupError):
        inbox.handle(own, EVENT, handler)
    assert (query(ORDERS), query(RECEIPTS)) == (["a1", "b1"], [])


def test_accepts_a_read_in_a_transaction_that_wrote_before_the_handler(own: psycopg.Connection, query: Query) -> None:
    with transaction.atomic(), CaptureQueriesContext(connection) as captured:
        create()
        assert inbox.handle(own, EVENT, lambda *_: orders.count())
    assert (query(ORDERS), len(captured)) == (["a1", "b1"], 2)


@pytest.mark.parametrize("is_same_database", [True, False])
def test_a_second_alias_is_judged_by_its_database(
    own: psycopg.Connection, empty_url: str, query: Query, monkeypatch: pytest.MonkeyPatch, is_same_database: bool,
) -> None:
    other = {} if is_same_database else {"NAME": psycopg.conninfo.conninfo_to_dict(empty_url)["dbname"]}
    monkeypatch.setitem(connections.settings, "second", connection.settings_dict | other)

    def handler(*_: object) -> None:
        create()
        execute("INSERT INTO orders VALUES ('c', 1)", using="second")

    try:
        execute("CREATE TABLE IF NOT EXISTS orders (id text, total numeric)", using="second")
        with suppress(WriteOutsideTransaction):
            inbox.handle(connection, EVENT, handler)
    finally:
        connections["second"].close()
        del connections["second"]
    assert (query(ORDERS), query(RECEIPTS)) == ((["a1"], []) if is_same_database else (["a1", "b1"], ["e-1"]))


def test_the_asynchronous_orm_may_write_only_after_the_handler(url: str, own: psycopg.Connection, query: Query) -> None:
    async def write(*_: object) -> None:
        await orders.acreate(id="b", total=1)

    async def main() -> None:
        has_ended, tasks = asyncio.Event(), []

        async def write_later() -> None:
            await has_ended.wait()
            await write()

        async def start_task(*_: object) -> None:
            tasks.append(asyncio.create_task(write_later()))

        await orders.acount()
        async with await psycopg.AsyncConnection.connect(url) as own_async:
            with pytest.raises(WriteOutsideTransaction):
                await inbox.handle_async(own_async, EVENT, write)
            assert await inbox.handle_async(own_async, EVENT, start_task)

        has_ended.set()
        await tasks[0]
        await sync_to_async(connections.close_all)()

    asyncio.run(main())
    assert query(ORDERS) == ["a1", "b1"]


@pytest.mark.parametrize("driver", ["psycopg", "asyncpg"])
def test_a_worker_on_a_pool_fails_the_event_of_an_orm_write(url: str, query: Query, driver: str) -> None:
    def handler(*_: object) -> None:
        with closing(connection):
            create()

    offer(query, "e-1")
    try:
        with closing(Worker(driver, url)) as worker:
            worker.handlers = {PLACED: sync_to_async(handler) if driver == "asyncpg" else handler}
            worker.start()
            wait_until(lambda: query(FAILURES) or query(ORDERS))

        assert query(ORDERS) == []
        [(is_permanent, error)] = query(FAILURES)
        assert (is_permanent, error.partition(":")[0]) == ("false", "WriteOutsideTransaction")
    finally:
        query("WITH requests AS (DELETE FROM countersign.inbox_request)"
              " DELETE FROM countersign.inbox_consumption RETURNING 1")
