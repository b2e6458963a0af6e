"""Whatever a handler does with its transaction, `handle` returns only if the event's effect has committed once."""

import asyncio
import os
import shutil
import subprocess
import tempfile
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, nullcontext, suppress
from inspect import isawaitable
from pathlib import Path
from typing import Any

import django.db
import django.test
import psycopg
import pytest
import sqlalchemy
from sqlalchemy import orm

from countersign import (
    AlreadyInTransaction,
    Event,
    IdentityCollision,
    Inbox,
    TransactionAborted,
    TransactionEnded,
)

import frameworks
from frameworks import FRAMEWORKS, wait_until

Query = Callable[..., list[Any]]
EVENT = Event("e-1", b"content")
EFFECTS = "SELECT id FROM orders WHERE id = 'effect'"
RECEIPTS = "SELECT event_id FROM countersign.inbox_receipt"
inbox = Inbox("billing")


async def settle(result: Any) -> Any:
    return await result if isawaitable(result) else result


class Consumer:
    """A connection outside a transaction. Handlers are coroutines, which never suspend on a synchronous connection."""

    def __init__(self, framework: Any, query: Query) -> None:
        self.framework, self.query = framework, query
        self.is_django = isinstance(framework, frameworks.Django)
        self.is_sqlalchemy = isinstance(framework, frameworks.SqlAlchemyCore)
        if self.is_sqlalchemy:
            self.connection = framework.enter_context(framework.connect(framework.engine))
        else:
            self.connection = django.db.connection if self.is_django else framework.connection

    def handle(self, handler: Callable[["Consumer"], Awaitable[None]], event: Event = EVENT) -> bool:
        if self.framework.is_async:
            return self.framework.wait(inbox.handle_async(self.connection, event, lambda *_: handler(self)))

        def run(connection: Any, received: Event) -> None:
            assert (connection, received) == (self.connection, event)
            with suppress(StopIteration):
                handler(self).send(None)

        return inbox.handle(self.connection, event, run)

    async def execute(self, sql: str) -> None:
        if self.is_sqlalchemy:
            await settle(self.connection.execute(sqlalchemy.text(sql)))
        elif hasattr(self.connection, "execute"):
            await settle(self.connection.execute(sql))
        else:
            self.connection.cursor().execute(sql)

    async def write(self, order: str = "effect") -> None:
        """Inserts a row, through the ORM if there is one. A session leaves it unflushed."""
        if self.is_django:
            frameworks.DjangoOrder.objects.create(id=order, total=1)
        elif isinstance(self.framework, frameworks.SqlAlchemySession):
            self.connection.add(frameworks.Order(id=order, total=1))
        else:
            await self.execute(f"INSERT INTO orders VALUES ('{order}', 1)")

    async def flush(self) -> None:
        await settle(getattr(self.connection, "flush", lambda: None)())

    async def end(self, verb: str) -> None:
        """Commits or rolls back with a method. Django's own refuse to, and asyncpg has none."""
        method = getattr(self.connection.connection if self.is_django else self.connection, verb, None)
        await settle(method() if method else self.execute(verb))

    async def in_savepoint(self, work: Callable[[], Awaitable[None]]) -> None:
        if self.is_sqlalchemy or hasattr(self.connection, "transaction"):
            savepoint = self.connection.begin_nested() if self.is_sqlalchemy else self.connection.transaction()
        else:
            savepoint = self.framework.savepoint(self.connection)
        if self.framework.is_async:
            async with savepoint:
                await work()
        else:
            with savepoint:
                await work()


async def behave(consumer: Consumer) -> None:
    await consumer.write()


async def use_savepoints(consumer: Consumer) -> None:
    await consumer.in_savepoint(consumer.write)
    with pytest.raises(Exception, match="duplicate key"):
        await consumer.in_savepoint(lambda: consumer.write("taken"))


def ending(*statements: str, as_text: bool = False, swallow: bool = False) -> Callable[[Consumer], Awaitable[None]]:
    async def handler(consumer: Consumer) -> None:
        await consumer.write()
        await consumer.flush()
        with suppress(Exception) if swallow else nullcontext():
            for statement in statements:
                await (consumer.execute if as_text else consumer.end)(statement)

    return handler


async def write_in_a_new_transaction(consumer: Consumer) -> None:
    await consumer.execute("ROLLBACK AND CHAIN")
    await consumer.write()


async def swallow_a_unique_violation(consumer: Consumer) -> None:
    await consumer.write()
    with pytest.raises(Exception, match="duplicate key"):
        await consumer.write("taken")
        await consumer.flush()


async def continue_after_an_sql_error(consumer: Consumer) -> None:
    with pytest.raises(Exception, match="division by zero"):
        await consumer.execute("SELECT 1 / 0")
    await consumer.write()


async def fail(consumer: Consumer) -> None:
    await consumer.write()
    raise LookupError


async def raise_psycopg_rollback(consumer: Consumer) -> None:
    await consumer.write()
    raise psycopg.Rollback  # psycopg's transaction() would swallow it


async def be_cancelled(consumer: Consumer) -> None:
    await consumer.write()
    if consumer.framework.is_async:
        asyncio.current_task().cancel()
        await asyncio.Future()
    raise asyncio.CancelledError  # like KeyboardInterrupt, not an Exception


async def hang_and_swallow_the_timeout(consumer: Consumer) -> None:
    await consumer.write()
    with pytest.raises(Exception, match="statement timeout"):
        await consumer.execute("SET LOCAL statement_timeout = 20")
        await consumer.execute("SELECT pg_sleep(600)")


async def block_until_disconnected(consumer: Consumer) -> None:
    await consumer.write()
    guarded = "FROM pg_stat_activity WHERE datname = current_database() AND state = 'idle in transaction'"
    assert consumer.query(f"SELECT pg_terminate_backend(pid) {guarded}") == [True]
    wait_until(lambda: not consumer.query(f"SELECT pid {guarded}"))


# Each handler, and what `handle` must raise.
HANDLERS: dict[str, tuple[Callable[[Consumer], Awaitable[None]], type[BaseException] | None]] = {
    "behaves": (behave, None),
    "savepoints": (use_savepoints, None),
    "commit": (ending("commit"), TransactionEnded),
    "swallowed commit": (ending("commit", swallow=True), TransactionEnded),
    "commit as text": (ending("COMMIT", as_text=True), TransactionEnded),
    "swallowed commit as text": (ending("COMMIT", as_text=True, swallow=True), TransactionEnded),
    "rollback": (ending("rollback"), TransactionEnded),
    "rollback as text": (ending("ROLLBACK", as_text=True), TransactionEnded),
    "rollback and begin": (ending("ROLLBACK", "BEGIN", as_text=True), TransactionEnded),
    "write in a new transaction": (write_in_a_new_transaction, TransactionEnded),
    "swallowed unique violation": (swallow_a_unique_violation, TransactionAborted),
    "statement after a swallowed error": (continue_after_an_sql_error, TransactionAborted),
    "exception": (fail, LookupError),
    "psycopg.Rollback": (raise_psycopg_rollback, psycopg.Rollback),
    "cancellation": (be_cancelled, asyncio.CancelledError),
    "hang": (hang_and_swallow_the_timeout, TransactionAborted),
}


@pytest.fixture(params=[name for name in FRAMEWORKS if name != "django-driver-connection"])
def consumer(request: pytest.FixtureRequest, url: str, query: Query) -> Iterator[Consumer]:
    with FRAMEWORKS[request.param](url) as framework:
        yield Consumer(framework, query)


def check_handlers(consumer: Consumer, subtests: pytest.Subtests) -> None:
    query = consumer.query
    query("INSERT INTO orders VALUES ('taken') RETURNING id")
    for name, (handler, error) in HANDLERS.items():
        with subtests.test(name):
            query("DELETE FROM orders WHERE id = 'effect' RETURNING id")
            query("DELETE FROM countersign.inbox_receipt RETURNING event_id")
            with pytest.raises(error) if error else nullcontext():
                assert consumer.handle(handler)
            assert (query(EFFECTS), query(RECEIPTS)) == (([], []) if error else (["effect"], ["e-1"]))
            # The redelivery, on the same connection. A second effect would violate the primary key.
            assert consumer.handle(behave) == bool(error)
            assert (query(EFFECTS), query(RECEIPTS)) == (["effect"], ["e-1"])


def test_only_a_committed_event_is_acknowledged(consumer: Consumer, subtests: pytest.Subtests) -> None:
    check_handlers(consumer, subtests)
    with pytest.raises(IdentityCollision):
        consumer.handle(behave, Event("e-1", b"other"))


def test_a_blocked_handler_that_loses_its_connection_is_not_acknowledged(consumer: Consumer) -> None:
    with pytest.raises(Exception, match="connection|closed"):
        consumer.handle(block_until_disconnected)
    assert (consumer.query(EFFECTS), consumer.query(RECEIPTS)) == ([], [])


def test_refuses_an_open_transaction_and_leaves_it_alone(consumer: Consumer) -> None:
    with consumer.framework.transaction() as consumer.connection:
        consumer.framework.write(consumer.connection, "outer", 1)
        with pytest.raises(AlreadyInTransaction):
            consumer.handle(behave)
    assert (consumer.query("SELECT id FROM orders"), consumer.query(RECEIPTS)) == (["outer"], [])


def test_refuses_a_session_that_would_join_its_connections_transaction(url: str) -> None:
    framework = FRAMEWORKS["sqlalchemy-core-psycopg"](url)
    with framework, framework.transaction() as connection, pytest.raises(AlreadyInTransaction):
        inbox.handle(orm.Session(connection), EVENT, lambda *_: None)


def test_a_before_commit_hook_cannot_hide_a_rollback(url: str, query: Query) -> None:
    def swallow(session: orm.Session) -> None:
        with suppress(sqlalchemy.exc.DataError):
            session.execute(sqlalchemy.text("SELECT 1 / 0"))

    with FRAMEWORKS["sqlalchemy-session-psycopg"](url) as framework:
        consumer = Consumer(framework, query)
        sqlalchemy.event.listen(consumer.connection, "before_commit", swallow)
        with pytest.raises(TransactionAborted):
            consumer.handle(behave)
    assert query(RECEIPTS) == []


def test_a_task_that_outlives_its_handler_cannot_hide_a_rollback(url: str, query: Query) -> None:
    async def straggle() -> None:
        with suppress(psycopg.DataError):
            await consumer.execute("SELECT 1 / 0")

    async def handler(consumer: Consumer) -> None:
        await consumer.write()
        tasks.append(asyncio.create_task(straggle()))

    with FRAMEWORKS["psycopg-async"](url) as framework:
        consumer, tasks = Consumer(framework, query), []
        acknowledged = []
        with suppress(TransactionAborted):
            acknowledged = consumer.handle(handler) and ["effect"]
        framework.wait(tasks[0])
    assert query(EFFECTS) == acknowledged


@pytest.mark.parametrize("name", ["psycopg", "psycopg-async"])
def test_pipeline_mode_cannot_hide_a_rollback(url: str, query: Query, name: str) -> None:
    with FRAMEWORKS[name](url) as framework:
        consumer = Consumer(framework, query)
        with framework.within(consumer.connection.pipeline()):
            with pytest.raises(TransactionEnded):
                consumer.handle(ending("ROLLBACK", as_text=True))
            assert consumer.handle(behave)
            assert query(EFFECTS) == ["effect"]


def test_runs_inside_a_django_test_case(url: str, query: Query) -> None:
    class Case(django.test.TestCase):
        def runTest(self) -> None:
            assert [consumer.handle(behave), consumer.handle(behave)] == [True, False]

    with FRAMEWORKS["django"](url) as framework:
        consumer = Consumer(framework, query)
        Case().debug()
    assert query(EFFECTS) == []


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_rejects_a_handler_that_would_not_run_and_a_wrong_connection(url: str, query: Query) -> None:
    async def coroutine(*_: object) -> None: ...

    def generator(*_: object) -> Iterator[None]:
        yield

    with psycopg.connect(url, autocommit=True) as connection:
        for handler in (coroutine, generator):
            with pytest.raises(TypeError, match="instead of running"):
                inbox.handle(connection, EVENT, handler)
        assert connection.autocommit
        with pytest.raises(TypeError, match="not a synchronous connection"):
            inbox.handle(connection.cursor(), EVENT, generator)
        with pytest.raises(TypeError, match="not an asynchronous connection"):
            asyncio.run(inbox.handle_async(connection, EVENT, coroutine))
    assert query(RECEIPTS) == []


@pytest.fixture
def pooled_url(url: str) -> Iterator[str]:
    """PgBouncer in transaction mode, on a Unix socket, with one server connection."""
    server = psycopg.conninfo.conninfo_to_dict(url)
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        directory.chmod(0o777)  # PgBouncer refuses to run as root
        target = " ".join(f"{key}={server[key]}" for key in ("host", "port", "user", "password") if key in server)
        (directory / "pgbouncer.ini").write_text(
            f"[databases]\n* = {target}\n[pgbouncer]\nunix_socket_dir = {directory}\nlisten_port = 6432\n"
            "auth_type = any\npool_mode = transaction\ndefault_pool_size = 1\n")
        program = shutil.which("pgbouncer") or "/usr/sbin/pgbouncer"
        user = ["-u", "nobody"] if os.getuid() == 0 else []
        pooler = stack.enter_context(subprocess.Popen([program, "-q", *user, directory / "pgbouncer.ini"]))
        stack.callback(pooler.kill)
        pooled = psycopg.conninfo.make_conninfo(host=str(directory), port=6432, dbname=server["dbname"])

        def is_ready() -> bool:
            assert pooler.poll() is None, "PgBouncer has exited"
            with suppress(psycopg.OperationalError), psycopg.connect(pooled):
                return True
            return False

        wait_until(is_ready)
        yield pooled


def test_the_guard_works_behind_pgbouncer(pooled_url: str, query: Query, subtests: pytest.Subtests) -> None:
    with FRAMEWORKS["psycopg2"](pooled_url) as framework:
        check_handlers(Consumer(framework, query), subtests)
    with psycopg.connect(pooled_url) as other_client:
        assert other_client.execute("SELECT name FROM pg_cursors").fetchall() == []
