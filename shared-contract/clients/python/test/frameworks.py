"""Every supported handle behind one synchronous interface, so that one table of cases runs on all of them."""

import asyncio
import os
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from decimal import Decimal
from functools import partial
from importlib import import_module
from inspect import isawaitable
from typing import Any

import asyncpg
import django
import django.db
import psycopg
import psycopg2
import psycopg2.extras
import psycopg2.pool
import sqlalchemy
from django.conf import settings
from django.db import models, transaction
from sqlalchemy import orm
from sqlalchemy.ext import asyncio as sqlalchemy_async

from countersign import Event, Inbox, NewEvent, Outbox

from test_countersign import CONTRACTS

outbox = Outbox(CONTRACTS)
EVENT_TOTALS = (
    "SELECT convert_from(envelope_bytes, 'UTF8')::jsonb #> '{payload,total}' FROM countersign.outbox_event"
    " ORDER BY position")
UPSERT = "INSERT INTO orders VALUES ('{}', {}) ON CONFLICT (id) DO UPDATE SET total = excluded.total"

settings.configure(ALLOWED_HOSTS=["testserver"], DATABASES={
    "default": {"ENGINE": "django.db.backends.postgresql"},
    "sqlite": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"},
})
if os.environ.get("DJANGO_ON_PSYCOPG2"):
    # Django uses psycopg 3 whenever it can import it.
    sys.modules["psycopg"] = None
    assert import_module("django.db.backends.postgresql.base").Database is psycopg2
    sys.modules["psycopg"] = psycopg
django.setup()


class DjangoOrder(models.Model):
    id = models.TextField(primary_key=True)
    total = models.DecimalField(max_digits=10, decimal_places=2)

    class Meta:
        app_label = "shop"
        db_table = "orders"


class Base(orm.DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: orm.Mapped[str] = orm.mapped_column(primary_key=True)
    total: orm.Mapped[Decimal]


def configure_django(url: str) -> None:
    options = psycopg.conninfo.conninfo_to_dict(url)
    django.db.connection.settings_dict.update(NAME=options.pop("dbname"), OPTIONS=options)


def sqlalchemy_url(url: str, driver: str) -> sqlalchemy.URL:
    return sqlalchemy.make_url(url).set(drivername=f"postgresql+{driver}")


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 90
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.01)


class Framework(ExitStack):
    """One connection, for one thread. Subclasses add `transaction`, `savepoint`, `write` and `wrong_handles`."""

    is_async = False

    def __init__(self, url: str) -> None:
        super().__init__()
        self.url = url
        self.loop = asyncio.new_event_loop()
        self.callback(self.loop.close)
        self.open()

    def open(self) -> None:
        raise NotImplementedError

    def wait(self, result: Any) -> Any:
        return self.loop.run_until_complete(result) if isawaitable(result) else result

    def append_both_ways(self, outbox: Outbox, handle: Any, contract: str, **options: Any) -> None:
        """Appends one event by itself and one in a batch."""
        arguments = contract, "a", None, {"total": 1}
        self.wait((outbox.append_async if self.is_async else outbox.append)(handle, *arguments, **options))
        batch = [NewEvent(*arguments, **options)]
        self.wait((outbox.append_many_async if self.is_async else outbox.append_many)(handle, batch))

    def close_later(self, close: Callable[[], Any]) -> None:
        self.callback(lambda: self.wait(close()))

    @contextmanager
    def within(self, manager: Any) -> Iterator[Any]:
        """`with` or `async with`."""
        if not self.is_async:
            with manager as value:
                yield value
            return
        value = self.wait(manager.__aenter__())
        try:
            yield value
        except BaseException:
            self.wait(manager.__aexit__(*sys.exc_info()))
            raise
        self.wait(manager.__aexit__(None, None, None))

    def append(self, handle: Any, aggregate_id: Any, total: Any, sequence: Any = None, **options: Any) -> str:
        append = outbox.append_async if self.is_async else outbox.append
        payload = {"total": total}
        return self.wait(append(handle, "shop.order.placed", aggregate_id, sequence, payload, version=2, **options))

    def append_many(self, handle: Any, events: Iterable[NewEvent]) -> list[str]:
        return self.wait((outbox.append_many_async if self.is_async else outbox.append_many)(handle, events))

    def receive(self, handle: Any, event: Event, consumer: str = "billing") -> bool:
        inbox = Inbox(consumer)
        return self.wait((inbox.receive_async if self.is_async else inbox.receive)(handle, event))

    def on_commit(self, handle: Any, hook: Callable[[], None]) -> bool:
        """Registers a commit hook, and returns whether the framework has them."""
        return False


class Django(Framework):
    def open(self) -> None:
        self.callback(django.db.connections.close_all)

    @contextmanager
    def transaction(self) -> Iterator[Any]:
        with transaction.atomic():
            yield django.db.connection

    def savepoint(self, handle: Any) -> Any:
        return transaction.atomic()

    def write(self, handle: Any, order: str, total: int) -> None:
        DjangoOrder(id=order, total=total).save()

    def on_commit(self, handle: Any, hook: Callable[[], None]) -> bool:
        transaction.on_commit(hook)
        return True

    def wrong_handles(self) -> list[Any]:
        django.db.connection.ensure_connection()
        return [django.db.connection, django.db.connection.connection, django.db.connections, transaction.atomic()]


class DjangoDriverConnection(Django):
    @contextmanager
    def transaction(self) -> Iterator[Any]:
        with transaction.atomic():
            yield django.db.connection.connection


class SqlAlchemyCore(Framework):
    def __init__(self, driver: str, is_async: bool, url: str) -> None:
        self.driver, self.is_async = driver, is_async
        super().__init__(url)

    def open(self) -> None:
        create = sqlalchemy_async.create_async_engine if self.is_async else sqlalchemy.create_engine
        self.engine = create(sqlalchemy_url(self.url, self.driver))
        self.close_later(self.engine.dispose)

    def connect(self, engine: Any) -> Any:
        return self.within(engine.connect())

    @contextmanager
    def transaction(self) -> Iterator[Any]:
        with self.connect(self.engine) as handle, self.within(handle.begin()):
            yield handle

    def savepoint(self, handle: Any) -> Any:
        return self.within(handle.begin_nested())

    def write(self, handle: Any, order: str, total: int) -> None:
        self.wait(handle.exec_driver_sql(UPSERT.format(order, total)))

    def wrong_handles(self) -> list[Any]:
        autocommit = self.enter_context(self.connect(self.engine.execution_options(isolation_level="AUTOCOMMIT")))
        self.enter_context(self.within(autocommit.begin()))
        return [self.engine, autocommit, self.enter_context(self.connect(self.engine))]


class SqlAlchemySession(SqlAlchemyCore):
    def connect(self, engine: Any) -> Any:
        session = sqlalchemy_async.AsyncSession if self.is_async else orm.Session
        return self.within(session(engine, autoflush=False))

    def write(self, handle: Any, order: str, total: int) -> None:
        self.wait(handle.merge(Order(id=order, total=total)))  # not flushed

    def on_commit(self, handle: Any, hook: Callable[[], None]) -> bool:
        sqlalchemy.event.listen(getattr(handle, "sync_session", handle), "after_commit", lambda _: hook())
        return True


class Psycopg(Framework):
    def open(self) -> None:
        self.connection = self.connect()

    def connect(self) -> Any:
        kind = psycopg.AsyncConnection if self.is_async else psycopg.Connection
        connection = self.wait(kind.connect(self.url, autocommit=True, row_factory=psycopg.rows.dict_row))
        self.close_later(connection.close)
        return connection

    @contextmanager
    def transaction(self) -> Iterator[Any]:
        with self.within(self.connection.transaction()):
            yield self.connection

    def savepoint(self, handle: Any) -> Any:
        return self.transaction()

    def write(self, handle: Any, order: str, total: int) -> None:
        self.wait(handle.execute(UPSERT.format(order, total)))

    def wrong_handles(self) -> list[Any]:
        return [self.connection, self.connection.cursor()]


class PsycopgAsync(Psycopg):
    is_async = True


class Asyncpg(PsycopgAsync):
    def connect(self) -> Any:
        self.pool = self.wait(asyncpg.create_pool(self.url, min_size=1, loop=self.loop))
        self.close_later(self.pool.close)
        return self.enter_context(self.within(self.pool.acquire()))

    def wrong_handles(self) -> list[Any]:
        return [self.connection, self.pool]


class Psycopg2(Framework):
    def open(self) -> None:
        self.pool = psycopg2.pool.SimpleConnectionPool(1, 2, self.url, cursor_factory=psycopg2.extras.RealDictCursor)
        self.callback(self.pool.closeall)
        self.connection = self.pool.getconn()

    def transaction(self) -> Any:
        return self.connection

    @contextmanager
    def savepoint(self, handle: Any) -> Iterator[None]:
        handle.cursor().execute("SAVEPOINT nested")
        try:
            yield
        except Exception:
            handle.cursor().execute("ROLLBACK TO nested")
            raise
        handle.cursor().execute("RELEASE nested")

    def write(self, handle: Any, order: str, total: int) -> None:
        handle.cursor().execute(UPSERT.format(order, total))

    def wrong_handles(self) -> list[Any]:
        autocommit = self.pool.getconn()
        autocommit.autocommit = True
        return [autocommit, self.pool, self.connection.cursor()]


FRAMEWORKS: dict[str, Callable[[str], Any]] = {
    "django": Django,
    "django-driver-connection": DjangoDriverConnection,
    "sqlalchemy-session-psycopg": partial(SqlAlchemySession, "psycopg", False),
    "sqlalchemy-session-psycopg2": partial(SqlAlchemySession, "psycopg2", False),
    "sqlalchemy-session-asyncpg": partial(SqlAlchemySession, "asyncpg", True),
    "sqlalchemy-session-psycopg-async": partial(SqlAlchemySession, "psycopg", True),
    "sqlalchemy-core-psycopg": partial(SqlAlchemyCore, "psycopg", False),
    "sqlalchemy-core-asyncpg": partial(SqlAlchemyCore, "asyncpg", True),
    "asyncpg": Asyncpg,
    "psycopg": Psycopg,
    "psycopg-async": PsycopgAsync,
    "psycopg2": Psycopg2,
}
