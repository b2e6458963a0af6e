"""One table of cases, run on every framework against PostgreSQL."""

import asyncio
import os
import sqlite3
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import uuid4

import pytest
from sqlalchemy import orm
from sqlalchemy.exc import PendingRollbackError
from sqlalchemy.ext.asyncio import async_scoped_session, async_sessionmaker

from countersign import Event, IdentityCollision, Inbox, MalformedEvent, NewEvent, Refused, TooOld, sqlstate

from frameworks import EVENT_TOTALS, FRAMEWORKS, Order, outbox, wait_until

Query = Callable[..., list[Any]]
BLOCKED = "SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"
pytestmark = pytest.mark.filterwarnings("error::countersign.TransactionWarning")
EVENT = Event("e-1", b"\x00\xff{}")
# Until its transaction ends, only the finding about an event mentions a setting.
REWORD_FINDINGS = """DO $do$ BEGIN EXECUTE replace(replace(
    pg_get_functiondef('countersign.receive_in_transaction'::regproc),
    'retention: must', 'the period must'), 'event_id: must', 'consumer: its event id must'); END $do$"""


class Abandon(Exception):
    pass


@pytest.fixture(params=FRAMEWORKS)
def name(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture
def framework(name: str, url: str, query: Query) -> Iterator[Any]:
    with FRAMEWORKS[name](url) as framework:
        yield framework


def committed(query: Query) -> tuple[list[Any], list[Any]]:
    """The totals of the orders, and of the events."""
    return query("SELECT total FROM orders ORDER BY id"), query(EVENT_TOTALS)


def place(framework: Any, handle: Any, order: str, total: int) -> None:
    framework.write(handle, order, total)
    framework.append(handle, order, total)


def test_commit(framework: Any, query: Query) -> None:
    event_id, fired = uuid4(), []
    with framework.transaction() as handle:
        has_hooks = framework.on_commit(handle, lambda: fired.append(1))
        framework.write(handle, "7", 1)
        options = {"event_id": event_id, "tenant_id": 3, "occurred_at": datetime(2026, 1, 2, tzinfo=UTC)}
        assert framework.append(handle, 7, 1, 2**40, **options) == str(event_id)
        assert committed(query) == ([], [])
    assert committed(query) == ([1], [1])
    assert bool(fired) == has_hooks
    [event] = query("SELECT convert_from(envelope_bytes, 'UTF8')::jsonb FROM countersign.outbox_event WHERE vouched")
    assert (event["aggregate"]["id"], event["aggregate"]["sequence"]) == ("7", 2**40)
    assert (event["tenantId"], event["occurredAt"]) == ("3", "2026-01-02T00:00:00.000Z")


def test_rollback(framework: Any, query: Query) -> None:
    with pytest.raises(Abandon), framework.transaction() as handle:
        place(framework, handle, "a", 1)
        raise Abandon
    assert committed(query) == ([], [])


@pytest.mark.parametrize("aggregate_id, total, finding", [
    pytest.param("a", "one", "payload/total: type number", id="by-client"),
    pytest.param(" a", 1, "aggregate_id", id="by-server"),
    pytest.param(object(), 1, None, id="by-driver"),
])
def test_caught_rejection(framework: Any, query: Query, aggregate_id: Any, total: Any, finding: str | None) -> None:
    fired = []
    with suppress(PendingRollbackError), framework.transaction() as handle:
        framework.on_commit(handle, lambda: fired.append(1))
        framework.write(handle, "a", 1)
        with pytest.raises(Refused if finding else Exception, match=finding):
            framework.append(handle, aggregate_id, total)
    assert (committed(query), fired) == (([], []), [])

    with framework.transaction() as handle:
        place(framework, handle, "b", 2)
    assert committed(query) == ([2], [2])


def test_caught_duplicate(framework: Any, query: Query) -> None:
    fired = []
    with suppress(PendingRollbackError), framework.transaction() as handle:
        framework.on_commit(handle, lambda: fired.append(1))
        framework.append(handle, "a", 1, 1)
        with pytest.raises(Exception) as duplicate:
            framework.append(handle, "a", 987654321, 1)
    assert sqlstate(duplicate.value) == "23505"
    assert '"total"' not in str(duplicate.value)
    assert (committed(query), fired) == (([], []), [])


def test_transaction_with_only_an_event(framework: Any, query: Query) -> None:
    with pytest.raises(Abandon), framework.transaction() as handle:
        framework.append(handle, "a", 1)
        raise Abandon
    with framework.transaction() as handle:
        framework.append(handle, "a", 2)
    assert committed(query) == ([], [2])


def placed(aggregate_id: Any, total: Any = 1, **options: Any) -> NewEvent:
    return NewEvent("shop.order.placed", aggregate_id, None, {"total": total}, version=2, **options)


def test_batch(framework: Any, query: Query) -> None:
    event_id = uuid4()
    with framework.transaction() as handle:
        framework.write(handle, "a", 1)
        assert framework.append_many(handle, []) == []
        ids = framework.append_many(handle, iter([placed("a", 3), placed(7, 1, event_id=event_id), placed("a", 2)]))
    assert committed(query) == ([1], [3, 1, 2])
    assert ids == query("SELECT event_id FROM countersign.outbox_event WHERE vouched ORDER BY position")
    assert ids[1] == str(event_id)


def test_caught_rejection_of_a_batch(framework: Any, query: Query) -> None:
    fired = []
    cases = [(placed("b", "one"), "payload/total"), (placed(" b"), "aggregate_id"), (placed("\0"), "NUL")]
    for invalid, finding in cases:
        with suppress(PendingRollbackError), framework.transaction() as handle:
            framework.on_commit(handle, lambda: fired.append(1))
            framework.write(handle, "a", 1)
            with pytest.raises(Refused, match=f"at index 1 is refused: .*{finding}") as refused:
                framework.append_many(handle, [placed("a"), invalid, placed("c")])
        assert (refused.value.index, committed(query), fired) == (1, ([], []), [])


def test_wrong_handle(framework: Any, query: Query) -> None:
    reason = "not in autocommit|not in a transaction|not an? a?synchronous transaction handle"
    for handle in [*framework.wrong_handles(), None]:
        with pytest.raises(Exception, match=reason):
            framework.append(handle, "a", 1)
        with pytest.raises(Exception, match=reason):
            framework.receive(handle, EVENT)
    with framework.transaction() as handle, pytest.raises(TypeError, match="append_async|need append or"):
        wrong_method = outbox.append if framework.is_async else outbox.append_async
        framework.wait(wrong_method(handle, "shop.order.placed", "a", None, {"total": 1}, version=2))
    assert committed(query) == ([], [])
    assert query("SELECT event_id FROM countersign.inbox_receipt") == []


def test_an_unrecognized_handle_gives_the_supported_ones() -> None:
    with closing(sqlite3.connect(":memory:")) as connection:
        for handle in (connection, connection.cursor(), None, "postgres://"):
            with pytest.raises(TypeError, match="Django's connection, a SQLAlchemy .* psycopg 3 or psycopg2"):
                outbox.append(handle, "shop.order.placed", "a", None, {"total": 1}, version=2)
            with pytest.raises(TypeError, match="a SQLAlchemy AsyncSession .* asyncpg or psycopg 3"):
                asyncio.run(outbox.append_async(handle, "shop.order.placed", "a", None, {"total": 1}, version=2))


def test_savepoint(framework: Any, query: Query) -> None:
    fired = []
    with framework.transaction() as handle:
        place(framework, handle, "a", 1)
        with pytest.raises(Refused), framework.savepoint(handle):
            framework.write(handle, "b", 2)
            framework.append(handle, "b", "two")
        with pytest.raises(Abandon), framework.savepoint(handle):
            place(framework, handle, "c", 3)
            raise Abandon
        with framework.savepoint(handle):
            place(framework, handle, "d", 4)
        has_hooks = framework.on_commit(handle, lambda: fired.append(1))
    assert committed(query) == ([1, 4], [1, 4])
    assert bool(fired) == has_hooks


def test_concurrent_updates(framework: Any, name: str, url: str, query: Query) -> None:
    """The first writer appends and lingers. The last event must still agree with the row."""
    def second_writer() -> None:
        with FRAMEWORKS[name](url) as other, other.transaction() as handle:
            place(other, handle, "a", 2)

    query("INSERT INTO orders VALUES ('a', 0) RETURNING id")
    with ThreadPoolExecutor() as threads:
        with framework.transaction() as handle:
            place(framework, handle, "a", 1)
            second = threads.submit(second_writer)
            wait_until(lambda: second.done() or query(BLOCKED))
        second.result()
    assert committed(query) == ([2], [1, 2])


def test_inbox_deduplicates(framework: Any) -> None:
    with pytest.raises(Abandon), framework.transaction() as handle:
        assert framework.receive(handle, EVENT)
        raise Abandon
    with framework.transaction() as handle:
        assert framework.receive(handle, EVENT)
    with framework.transaction() as handle:
        assert not framework.receive(handle, EVENT)
        assert framework.receive(handle, EVENT, consumer="shipping")
        assert framework.receive(handle, replace(EVENT, tenant_id="acme"))


@pytest.mark.parametrize("event, error", [
    (replace(EVENT, content=b"other"), IdentityCollision),
    (Event("e-2", b"", written_at=datetime(2020, 1, 1, tzinfo=UTC)), TooOld),
    (Event("e" * 513, b""), MalformedEvent),
    (Event("e\0", b""), MalformedEvent),
], ids=["collision", "too-old", "long-id", "nul"])
def test_inbox_caught_rejection(framework: Any, query: Query, event: Event, error: type[Exception]) -> None:
    query("INSERT INTO countersign.inbox_receipt VALUES ('billing', '', 'e-2', '', '2020-01-01') RETURNING 1")
    assert query("SELECT countersign.purge_receipts('billing')") == [1]
    query("SELECT countersign.receive_in_transaction('billing', %s, %s)", [EVENT.id, EVENT.content])
    fired = []
    with suppress(PendingRollbackError), framework.transaction() as handle:
        framework.on_commit(handle, lambda: fired.append(1))
        framework.write(handle, "a", 1)
        with pytest.raises(error):
            framework.receive(handle, event)
    assert (committed(query), fired) == (([], []), [])


@pytest.mark.parametrize("name", ["psycopg"])
def test_inbox_reports_its_settings_apart_from_bad_events(framework: Any) -> None:
    for inbox, finding in [(Inbox(""), "consumer"), (Inbox("billing", retention=timedelta(days=30)), "retention")]:
        with pytest.raises(ValueError, match=finding) as error, framework.transaction() as handle:
            handle.execute("SET LOCAL ROLE countersign_consumer")
            inbox.receive(handle, EVENT)
        assert error.type is ValueError


@pytest.mark.parametrize("name", ["psycopg"])
def test_inbox_classifies_a_rejection_whatever_its_wording(framework: Any) -> None:
    for inbox, event, expected, finding in [
        (Inbox("billing", retention=timedelta(days=30)), EVENT, ValueError, "the period must"),
        (Inbox("billing"), replace(EVENT, id=""), MalformedEvent, "consumer: its event id"),
    ]:
        with pytest.raises(Exception, match=finding) as error, framework.transaction() as handle:
            handle.execute(REWORD_FINDINGS)
            inbox.receive(handle, event)
        assert error.type is expected


@pytest.mark.parametrize("name", [name for name in FRAMEWORKS if name.startswith("sqlalchemy")])
def test_sqlalchemy_commit_raises_after_a_caught_rejection(framework: Any, query: Query) -> None:
    with framework.connect(framework.engine) as handle:
        framework.write(handle, "a", 1)
        with pytest.raises(Refused):
            framework.append(handle, "a", "one")
        with pytest.raises(PendingRollbackError):
            framework.wait(handle.commit())
        framework.wait(handle.rollback())
        place(framework, handle, "b", 2)
        framework.wait(handle.commit())
    assert committed(query) == ([2], [2])


@pytest.mark.parametrize("name", ["sqlalchemy-session-psycopg", "sqlalchemy-session-asyncpg"])
def test_scoped_session(framework: Any, query: Query) -> None:
    if framework.is_async:
        session = async_scoped_session(async_sessionmaker(framework.engine), lambda: 0)
    else:
        session = orm.scoped_session(orm.sessionmaker(framework.engine))
    session.add(Order(id="a", total=1))
    framework.append(session, "a", 1)
    framework.wait(session.commit())
    assert committed(query) == ([1], [1])


@pytest.mark.parametrize("name", ["django-driver-connection"])
def test_psycopg_savepoint_inside_django_keeps_the_rest(framework: Any, query: Query) -> None:
    with framework.transaction() as handle:
        place(framework, handle, "a", 1)
        with pytest.raises(Refused), handle.transaction():
            framework.append(handle, "b", "two")
    assert committed(query) == ([1], [1])


@pytest.mark.parametrize("name", ["asyncpg", "psycopg-async"])
def test_caught_cancellation_commits_nothing(framework: Any, query: Query) -> None:
    async def cancel_append(handle: Any) -> None:
        task = asyncio.create_task(outbox.append_async(handle, "shop.order.placed", "a", 1, {"total": 1}, version=2))
        await asyncio.sleep(0)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    with FRAMEWORKS["psycopg"](framework.url) as blocker, framework.transaction() as handle:
        framework.write(handle, "a", 1)
        with pytest.raises(Abandon), blocker.transaction() as other:
            blocker.append(other, "a", 1, 1)  # keeps the other append from finishing
            framework.wait(cancel_append(handle))
            raise Abandon
    assert committed(query) == ([], [])


def test_table_passes_with_the_other_driver_under_the_orm() -> None:
    """Django chooses its driver once per process, so its cases run again in another, on psycopg2."""
    command = [sys.executable, "-m", "pytest", "-q", __file__, "-k", "django and not psycopg_savepoint"]
    subprocess.run(command, env={**os.environ, "DJANGO_ON_PSYCOPG2": "1"}, check=True)
