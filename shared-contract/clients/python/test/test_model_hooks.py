"""An append from a Django signal or a SQLAlchemy event commits with its row, in the order of the commits."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import django.db
import pytest
import sqlalchemy
from django.db.models import signals
from sqlalchemy import orm

from frameworks import EVENT_TOTALS, FRAMEWORKS, DjangoOrder, Order, outbox, wait_until

Append = Callable[[Any, Any], None]
BLOCKED = "SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"


@contextmanager
def django_hook(name: str, append: Append) -> Iterator[None]:
    def receiver(instance: DjangoOrder, using: str, **_: object) -> None:
        append(django.db.connections[using], instance)

    getattr(signals, name).connect(receiver, DjangoOrder)
    try:
        yield
    finally:
        getattr(signals, name).disconnect(receiver, DjangoOrder)


@contextmanager
def sqlalchemy_hook(name: str, append: Append) -> Iterator[None]:
    def on_row(_mapper: object, connection: sqlalchemy.Connection, order: Order) -> None:
        append(connection, order)

    def on_flush(session: orm.Session, *_: object) -> None:
        for order in session.dirty:
            append(session.connection(), order)

    listener = (orm.Session, name, on_flush) if name.endswith("flush") else (Order, name, on_row)
    sqlalchemy.event.listen(*listener)
    try:
        yield
    finally:
        sqlalchemy.event.remove(*listener)


@pytest.mark.parametrize(("name", "hook"), [
    ("django", "post_save"),
    ("django", "pre_save"),
    ("sqlalchemy-session-psycopg", "after_update"),
    ("sqlalchemy-session-psycopg", "after_flush"),
    ("sqlalchemy-session-psycopg", "before_update"),
    ("sqlalchemy-session-psycopg", "before_flush"),
])
def test_two_writers_of_one_row_commit_in_the_order_of_their_events(
    url: str, query: Callable[..., list[Any]], name: str, hook: str,
) -> None:
    def update(total: int) -> None:
        with FRAMEWORKS[name](url) as framework, framework.transaction() as handle:
            framework.write(handle, "a", total)

    def append(connection: Any, order: Any) -> None:
        outbox.append(connection, "shop.order.placed", order.id, None, {"total": int(order.total)}, version=2)
        if order.total == 1:  # the second writer goes as far as it can while the first is in its hook
            second.append(executor.submit(update, 2))
            wait_until(lambda: second[0].done() or query(BLOCKED))
        elif order.total == 3:
            raise LookupError

    query("INSERT INTO orders VALUES ('a', 0) RETURNING id")
    second = []
    with (django_hook if name == "django" else sqlalchemy_hook)(hook, append), ThreadPoolExecutor() as executor:
        update(1)
        second[0].result()
        with pytest.raises(LookupError):
            update(3)
    assert (query(EVENT_TOTALS), query("SELECT total FROM orders")) == ([1, 2], [2])


def test_django_post_save_outside_atomic_runs_after_the_commit(url: str, query: Callable[..., list[Any]]) -> None:
    with (
        FRAMEWORKS["django"](url) as framework,
        django_hook("post_save", lambda connection, order: framework.append(connection, order.id, 1)),
        pytest.raises(django.db.transaction.TransactionManagementError),
    ):
        DjangoOrder.objects.create(id="a", total=1)
    assert (query(EVENT_TOTALS), query("SELECT total FROM orders")) == ([], [1])
