"""Whatever a handler does with its transaction, `handle` returns only if the event's effect has committed once."""

import asyncio
import os
import shutil
import subprocess
import tempfile
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, nullcontext, suppress
from copy import copy
from inspect import isawaitable
from pathlib import Path
from typing import Any

import asyncpg
import django.db
import django.test
import psycopg
import pytest
import sqlalchemy
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import async_scoped_session, async_sessionmaker

from countersign import (
    AlreadyInTransaction,
    Event,
    IdentityCollision,
    Inbox,
    Refused,
    TransactionAborted,
    TransactionEnded,
    is_permanent_failure,
)

import frameworks
from frameworks import FRAMEWORKS, wait_until

Query = Callable[..., list[Any]]
EVENT = Event("e-1", b"content")
EFFECTS = "SELECT id FROM orders WHERE id = 'effect'"
RECEIPTS = "SELECT event_id FROM countersign.inbox_receipt"
inbox = Inbox("billing")
pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")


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

    def handle(self, handler: Callable[[Consumer], Awaitable[None]], event: Event = EVENT) -> bool:
        def start(connection: Any, _: Event) -> Any:
            inside = copy(self)
            inside.connection = connection
            return handler(inside)

        if self.framework.is_async:
            return self.framework.wait(inbox.handle_async(self.connection, event, start))

        def run(connection: Any, received: Event) -> Any:
            assert (connection, received) == (self.connection, event)
            try:
                handler(self).send(None)
            except StopIteration as returned:
                return returned.value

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


async def swallow_inside_a_savepoint(consumer: Consumer) -> None:
    async def work() -> None:
        await consumer.write()
        await consumer.flush()
        with pytest.raises(Exception, match="duplicate key"):
            await consumer.write("taken")
            await consumer.flush()

    await consumer.in_savepoint(work)


async def swallow_while_handling_another_error(consumer: Consumer) -> None:
    try:
        raise LookupError
    except LookupError:
        await consumer.in_savepoint(lambda: swallow_inside_a_savepoint(consumer))


async def catch_outside_a_savepoint(consumer: Consumer) -> None:
    async def work() -> None:
        for order in ("undone", "taken"):
            await consumer.write(order)
            await consumer.flush()

    with pytest.raises(Exception, match="duplicate key"):
        await consumer.in_savepoint(work)
    await consumer.write()


def returning(result: Callable[[Consumer], object], *, writes: bool = False) -> Callable[[Consumer], Awaitable[Any]]:
    async def handler(consumer: Consumer) -> object:
        if writes:
            await consumer.write()
        return result(consumer)

    return handler


async def return_finished_work(consumer: Consumer) -> object:
    await (work := consumer.write())
    return [work]


def failed_futures(_: Consumer) -> object:
    with ThreadPoolExecutor() as executor:
        return [executor.submit([].pop)]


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
    "error swallowed inside a savepoint": (swallow_inside_a_savepoint, TransactionAborted),
    "the same, in an except clause": (swallow_while_handling_another_error, TransactionAborted),
    "error caught outside a savepoint": (catch_outside_a_savepoint, None),
    "returned generator": (returning(lambda consumer: {"lines": (consumer.write() for _ in "a")}), TypeError),
    "returned function": (returning(lambda consumer: consumer.write), TypeError),
    "returned statement": (returning(lambda _: [sqlalchemy.insert(frameworks.Order)]), TypeError),
    "returned failed future": (returning(failed_futures, writes=True), IndexError),
    "returned lazy failure": (returning(lambda _: map(list.pop, [[]]), writes=True), IndexError),
    "returned finished work": (return_finished_work, None),
    "other results": (returning(lambda consumer: [1, "a", print, consumer.connection], writes=True), None),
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


def test_returned_coroutines_run_once_or_fail_the_call(consumer: Consumer) -> None:
    runs = consumer.framework.is_async
    with nullcontext() if runs else pytest.raises(TypeError, match="instead of running"):
        consumer.handle(returning(lambda inside: [inside.write("a"), {"nested": inside.write("b")}]))
    assert consumer.query(f"SELECT id FROM orders UNION {RECEIPTS} ORDER BY 1") == (["a", "b", "e-1"] if runs else [])


ASYNC = [name for name in FRAMEWORKS if "async" in name]
ORMS = ["django", *(name for name in FRAMEWORKS if "session" in name)]


@pytest.mark.parametrize("consumer", ASYNC, indirect=True)
def test_a_returned_task_is_awaited(consumer: Consumer) -> None:
    async def line(inside: Consumer) -> None:
        assert isinstance(inside.connection, asyncpg.Connection) == isinstance(consumer.connection, asyncpg.Connection)
        await asyncio.sleep(0.02)
        await inside.write()

    assert consumer.handle(returning(lambda inside: [work := line(inside), asyncio.create_task(work)]))
    assert consumer.query(EFFECTS) == ["effect"]


@pytest.mark.parametrize("consumer", ASYNC, indirect=True)
@pytest.mark.parametrize("resumes_in_retry", [False, True])
def test_a_task_cannot_write_after_its_handler_has_failed(consumer: Consumer, resumes_in_retry: bool) -> None:
    tasks, retrying = [], asyncio.Event()

    async def line(inside: Consumer) -> None:
        await inside.execute("SELECT pg_sleep(0.02)")
        if resumes_in_retry:
            await retrying.wait()
        await inside.write("late")

    async def decline() -> None:
        raise LookupError

    async def handler(inside: Consumer) -> None:
        tasks.append(asyncio.create_task(line(inside)))
        await asyncio.gather(*tasks, decline())

    async def retry(inside: Consumer) -> None:
        retrying.set()
        await asyncio.gather(*tasks, return_exceptions=True)
        await inside.write()

    with pytest.raises(LookupError):
        consumer.handle(handler)
    if not resumes_in_retry:
        consumer.framework.wait(asyncio.wait(tasks))
    assert consumer.handle(retry)
    assert (consumer.query("SELECT id FROM orders"), consumer.query(RECEIPTS)) == (["effect"], ["e-1"])


def test_a_scoped_session_is_the_guarded_one_in_every_task(url: str, query: Query) -> None:
    async def line(session: Any, order: str) -> None:
        (session if order == "a" else session()).add(frameworks.Order(id=order, total=1))

    with FRAMEWORKS["sqlalchemy-session-asyncpg"](url) as framework:
        scoped = async_scoped_session(async_sessionmaker(framework.engine), asyncio.current_task)
        framework.wait(
            inbox.handle_async(scoped, EVENT, lambda tx, _: asyncio.gather(line(tx, "a"), line(tx, "b"))))
    assert (query("SELECT id FROM orders ORDER BY id"), query(RECEIPTS)) == (["a", "b"], ["e-1"])


def test_flasks_session_is_the_guarded_one_in_a_nested_context(url: str, query: Query) -> None:
    def handler(session: Any, _: Event) -> None:
        with app.app_context():
            session.add(frameworks.Order(id="a", total=1))
            session().add(frameworks.Order(id="b", total=1))

    app = Flask(__name__)
    app.config["SQLALCHEMY_DATABASE_URI"] = frameworks.sqlalchemy_url(url, "psycopg")
    db = SQLAlchemy(app)
    with app.app_context():
        inbox.handle(db.session, EVENT, handler)
        db.engine.dispose()
    assert (query("SELECT id FROM orders ORDER BY id"), query(RECEIPTS)) == (["a", "b"], ["e-1"])


@pytest.mark.parametrize("consumer", ORMS, indirect=True)
@pytest.mark.parametrize("requested", [False, True])
def test_a_savepoint_may_roll_back_on_request_or_without_writes(consumer: Consumer, requested: bool) -> None:
    async def work() -> None:
        await consumer.execute("SELECT FROM orders FOR UPDATE")
        await consumer.execute(f"UPDATE orders SET total = 2 WHERE {requested}")
        with pytest.raises(Exception, match="duplicate key"):
            await consumer.write("taken")
            await consumer.flush()
        if requested and consumer.is_django:
            django.db.transaction.set_rollback(True)
        elif requested:
            await settle(consumer.connection.get_nested_transaction().rollback())

    async def handler(_: Consumer) -> None:
        await consumer.write()
        await consumer.in_savepoint(work)

    consumer.query("INSERT INTO orders VALUES ('taken', 1) RETURNING id")
    assert consumer.handle(handler)
    assert consumer.query("SELECT total FROM orders") == [1, 1]


@pytest.mark.parametrize("consumer", ["django"], indirect=True)
def test_django_savepoints_around_appends(consumer: Consumer) -> None:
    @django.db.transaction.atomic
    def swallow(connection: Any, _: Event) -> None:
        consumer.framework.append(connection, "a", 1)
        with suppress(Refused):
            consumer.framework.append(connection, "a", "invalid")

    def undo(connection: Any, _: Event) -> None:
        savepoint = connection.savepoint()
        consumer.framework.append(connection, "a", 1)
        connection.savepoint_rollback(savepoint)

    with pytest.raises(TransactionAborted):
        inbox.handle(consumer.connection, EVENT, swallow)
    assert inbox.handle(consumer.connection, EVENT, undo)


@pytest.mark.parametrize("consumer", ["django"], indirect=True)
@pytest.mark.parametrize("noticed_by_handle", [False, True])
def test_django_reconnects(consumer: Consumer, noticed_by_handle: bool) -> None:
    consumer.connection.ensure_connection()
    consumer.query("SELECT pg_terminate_backend(%s, 60000)", [consumer.connection.connection.info.backend_pid])
    with pytest.raises(django.db.Error):
        consumer.handle(behave) if noticed_by_handle else frameworks.DjangoOrder.objects.count()
    assert consumer.handle(behave)
    assert (consumer.query(EFFECTS), consumer.query(RECEIPTS)) == (["effect"], ["e-1"])


def test_an_altered_answer_is_an_error(url: str, query: Query) -> None:
    with psycopg.connect(url) as connection:
        connection.adapters.register_loader("bool", psycopg.types.string.TextLoader)
        with pytest.raises(TypeError, match="unexpected value"):
            inbox.handle(connection, EVENT, lambda *_: None)
    assert query(RECEIPTS) == []


def test_only_rejected_data_is_a_permanent_failure(consumer: Consumer) -> None:
    def is_permanent(handler: Callable[[Consumer], Awaitable[None]]) -> bool:
        with pytest.raises(Exception, match=".") as raised:
            consumer.handle(handler)
        return is_permanent_failure(raised.value)

    assert is_permanent(lambda inside: inside.execute("SELECT 1 / 0"))
    assert is_permanent(lambda inside: inside.execute("INSERT INTO orders VALUES ('a'), ('a')"))
    assert not is_permanent(continue_after_an_sql_error)
    assert not is_permanent(block_until_disconnected)


def test_login_and_driver_errors_are_not_permanent(url: str) -> None:
    with FRAMEWORKS["asyncpg"](url) as framework, psycopg.connect(url) as connection:
        for attempt in (
            lambda: asyncpg.connect(url, server_settings={"TimeZone": "Nowhere/Else"}),
            lambda: psycopg.connect(url, options="-c TimeZone=Nowhere/Else"),
            lambda: framework.connection.execute("SELECT $1::integer", object()),
            lambda: connection.execute("SELECT 'infinity'::date").fetchone(),
        ):
            with pytest.raises((asyncpg.DataError, psycopg.Error)) as raised:
                framework.wait(attempt())
            assert not is_permanent_failure(raised.value)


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
