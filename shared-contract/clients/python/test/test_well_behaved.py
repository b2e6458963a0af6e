"""A correct handler leaves the same rows under `handle` as in the framework's own transaction, without Countersign."""

from collections.abc import Awaitable, Callable
from copy import copy
from functools import partial, reduce
from typing import Any

import pytest
import sqlalchemy
import test_handlers
from sqlalchemy import orm
from test_handlers import RECEIPTS, Consumer, returning

from countersign import TransactionAborted

from frameworks import FRAMEWORKS, Order

Handler = Callable[[Consumer], Awaitable[Any]]
SESSIONS = [name for name in FRAMEWORKS if "session" in name]
consumer = test_handlers.consumer
writes_and_returns = partial(returning, writes=True)


class Base(orm.DeclarativeBase):
    pass


class RelatedOrder(Base):
    __tablename__ = "orders"
    id: orm.Mapped[str] = orm.mapped_column(primary_key=True)
    total: orm.Mapped[int]
    with_same_total: orm.Mapped[list[RelatedOrder]] = orm.relationship(
        primaryjoin="RelatedOrder.total == remote(foreign(RelatedOrder.total))", viewonly=True)


def cycle(_: Consumer) -> object:
    members: list[object] = []
    members.append({"parent": members})
    return members


def with_sync_session(work: Callable[[orm.Session], None]) -> Handler:
    async def handler(consumer: Consumer) -> None:
        if consumer.framework.is_async:
            await consumer.connection.run_sync(work)
        else:
            work(consumer.connection)

    return handler


def write_and_collide(session: orm.Session) -> None:
    for order in ("undone", "taken"):
        session.add(Order(id=order, total=1))
        session.flush()


def catch_outside_begin_nested(session: orm.Session) -> None:
    with pytest.raises(sqlalchemy.exc.IntegrityError), session.begin_nested():
        write_and_collide(session)
    session.add(Order(id="effect", total=1))


def catch_while_handling_another_error(session: orm.Session) -> None:
    try:
        raise LookupError
    except LookupError:
        catch_outside_begin_nested(session)


def stream_with_relations(session: orm.Session) -> None:
    select = sqlalchemy.select(RelatedOrder).options(orm.selectinload(RelatedOrder.with_same_total))
    orders = session.scalars(select.execution_options(yield_per=10))
    session.add(Order(id="effect", total=sum(len(order.with_same_total) for order in orders)))


HANDLERS: dict[str, Handler] = {
    "savepoints": test_handlers.use_savepoints,
    "error caught outside a savepoint": test_handlers.catch_outside_a_savepoint,
    "finished work": test_handlers.return_finished_work,
    "generator expression": writes_and_returns(lambda _: {"unread": (1 / 0 for _ in "a")}),
    "select": writes_and_returns(lambda _: [sqlalchemy.select(Order)]),
    "callback": writes_and_returns(lambda _: [pytest.fail]),
    "rows": writes_and_returns(lambda _: [{"id": number, "tags": ["a"]} for number in range(100)]),
    "cycle": writes_and_returns(cycle),
    "long linked list": writes_and_returns(lambda _: reduce(lambda rest, head: (head, rest), range(2000), ())),
}
SESSION_HANDLERS = [catch_outside_begin_nested, catch_while_handling_another_error, stream_with_relations]


def run_without_countersign(consumer: Consumer, handler: Handler) -> None:
    inside = copy(consumer)
    with consumer.framework.transaction() as inside.connection:
        if consumer.framework.is_async:
            consumer.framework.wait(handler(inside))
        else:
            with pytest.raises(StopIteration):
                handler(inside).send(None)


def assert_same_rows(consumer: Consumer, handler: Handler) -> None:
    def rows_after(apply: Callable[[Consumer, Handler], object]) -> list[str]:
        consumer.query("DELETE FROM countersign.inbox_receipt RETURNING event_id")
        consumer.query("DELETE FROM orders RETURNING id")
        consumer.query("INSERT INTO orders VALUES ('taken', 1) RETURNING id")
        apply(consumer, handler)
        return consumer.query("SELECT orders::text FROM orders ORDER BY id")

    expected = rows_after(run_without_countersign)
    assert len(expected) > 1, "the handler has no effect"

    assert rows_after(Consumer.handle) == expected
    assert consumer.query(RECEIPTS) == ["e-1"]


def test_every_framework(consumer: Consumer, subtests: pytest.Subtests) -> None:
    for name, handler in HANDLERS.items():
        with subtests.test(name):
            assert_same_rows(consumer, handler)


@pytest.mark.parametrize("consumer", SESSIONS, indirect=True)
def test_a_session_even_after_a_failed_handler(consumer: Consumer, subtests: pytest.Subtests) -> None:
    with pytest.raises(LookupError):
        consumer.handle(test_handlers.fail)

    for work in SESSION_HANDLERS:
        with subtests.test(work.__name__):
            assert_same_rows(consumer, with_sync_session(work))


@pytest.mark.parametrize("consumer", SESSIONS, indirect=True)
def test_catching_inside_begin_nested_is_still_an_error(consumer: Consumer) -> None:
    def work(session: orm.Session) -> None:
        with session.begin_nested(), pytest.raises(sqlalchemy.exc.IntegrityError):
            write_and_collide(session)

    consumer.query("INSERT INTO orders VALUES ('taken', 1) RETURNING id")
    with pytest.raises(TransactionAborted):
        consumer.handle(with_sync_session(work))
