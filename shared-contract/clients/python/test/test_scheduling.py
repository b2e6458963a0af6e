"""Scheduled events on every framework."""

from collections.abc import Callable
from datetime import datetime, timedelta, timezone
from typing import Any

import pytest

from countersign import Event, Outbox, Refused, sqlstate
from countersign.testing import recording

from frameworks import FRAMEWORKS
from test_countersign import CONTRACTS

DUE = datetime(2100, 1, 1, 9, tzinfo=timezone(timedelta(hours=2)))
EVENT = "shop.order.placed", "a", {"total": 1}
outbox = Outbox(CONTRACTS, newest_version=True)


@pytest.mark.parametrize("name", FRAMEWORKS)
def test_schedules_and_cancels(name: str, url: str, query: Callable[..., list[Any]]) -> None:
    with FRAMEWORKS[name](url) as framework:
        schedule = outbox.schedule_async if framework.is_async else outbox.schedule
        cancel = outbox.cancel_scheduled_async if framework.is_async else outbox.cancel_scheduled
        with framework.transaction() as handle:
            framework.write(handle, "a", 1)
            event_id = framework.wait(schedule(handle, DUE, *EVENT, tenant_id=7))
        assert query("SELECT due_at FROM countersign.outbox_scheduled") == [DUE]
        with framework.transaction() as handle:
            framework.write(handle, "b", 1)
            results = [framework.wait(cancel(handle, event_id, tenant_id=tenant)) for tenant in ("system", 7, 7)]
        assert results == [False, True, False]
        with pytest.raises(Refused, match="timezone-aware"), framework.transaction() as handle:
            framework.wait(schedule(handle, DUE.replace(tzinfo=None), *EVENT))
    assert query("SELECT due_at FROM countersign.outbox_scheduled") == []


def test_records_until_cancelled() -> None:
    with recording(outbox) as events:
        event_id = outbox.schedule(None, DUE, *EVENT, tenant_id=7)
        assert [(event.deliver_at, event.payload) for event in events] == [(DUE, {"total": 1})]
        assert [outbox.cancel_scheduled(None, event_id, tenant_id=tenant) for tenant in (None, "7", 7)] == [
            False, True, False]
        with pytest.raises(Refused, match="event_index"):
            outbox.schedule(None, DUE, *EVENT, event_index=1)
        assert events == []


@pytest.mark.parametrize("name", FRAMEWORKS)
def test_replaces_and_cancels_by_key(name: str, url: str, query: Callable[..., list[Any]]) -> None:
    with FRAMEWORKS[name](url) as framework:
        schedule = outbox.schedule_by_key_async if framework.is_async else outbox.schedule_by_key
        cancel = outbox.cancel_by_key_async if framework.is_async else outbox.cancel_by_key
        with framework.transaction() as handle:
            framework.write(handle, "a", 1)
            ids = [framework.wait(schedule(handle, 1, due, *EVENT, tenant_id=7)) for due in (DUE - timedelta(1), DUE)]
        assert ids[0] != ids[1]
        assert query("SELECT due_at FROM countersign.outbox_scheduled") == [DUE]
        assert query("SELECT event_id FROM countersign.outbox_scheduled") == ids[1:]
        with framework.transaction() as handle:
            framework.write(handle, "b", 1)
            results = [framework.wait(cancel(handle, 1, tenant_id=tenant)) for tenant in ("system", 7, 7)]
        assert results == [False, True, False]
        with pytest.raises(Refused, match="key: must be"), framework.transaction() as handle:
            framework.write(handle, "c", 1)
            framework.wait(schedule(handle, "", DUE, *EVENT))
    assert query("SELECT due_at FROM countersign.outbox_scheduled") == []


def test_records_one_event_per_tenant_and_key() -> None:
    with recording(outbox) as events:
        ids = [outbox.schedule_by_key(None, "k", DUE, *EVENT, tenant_id=tenant) for tenant in (7, "8", "7")]
        with pytest.raises(Refused, match="event_id"):
            outbox.schedule_by_key(None, "k", DUE, *EVENT, tenant_id=7, event_id="e")
        assert [event.id for event in events] == ids[1:]
        assert (events[0].key, events[0].payload) == ("k", {"total": 1})
        assert [outbox.cancel_by_key(None, "k", tenant_id=tenant) for tenant in (None, 8, 8)] == [False, True, False]
        assert [event.id for event in events] == ids[2:]


@pytest.mark.parametrize("name", ["psycopg", "asyncpg"])
def test_a_cancel_needs_the_events_tenant_or_its_cause(name: str, url: str, query: Callable[..., list[Any]]) -> None:
    cause = Event("cause", b"", tenant_id="acme")
    with FRAMEWORKS[name](url) as framework:
        def call(method: str, *arguments: object, **options: object) -> Any:
            function = getattr(outbox, f"{method}_async" if framework.is_async else method)
            with framework.transaction() as handle:
                return framework.wait(function(handle, *arguments, **options))

        call("schedule_by_key", "k", DUE, *EVENT, caused_by=cause)
        event_id = call("schedule", DUE, *EVENT, caused_by=cause)
        for method, target in ("cancel_by_key", "k"), ("cancel_scheduled", event_id):
            with pytest.raises(Exception, match="tenant_id: missing") as raised:
                call(method, target)
            assert sqlstate(raised.value) == "CS001"
            with pytest.raises(TypeError, match="caused_by"):
                call(method, target, caused_by="cause")
            assert not call(method, target, tenant_id="system", caused_by=cause)
            assert call(method, target, caused_by=cause)
    assert query("SELECT due_at FROM countersign.outbox_scheduled") == []


def test_a_recorded_cancel_takes_a_cause_or_no_tenant() -> None:
    cause = Event("cause", b"", tenant_id="acme")
    with recording(outbox) as events:
        of_acme = outbox.schedule_by_key(None, "k", DUE, *EVENT, caused_by=cause)
        outbox.schedule_by_key(None, "k", DUE, *EVENT)

        assert outbox.cancel_by_key(None, "k", tenant_id="system", caused_by=cause)
        assert [event.id for event in events] == [of_acme]
        assert outbox.cancel_scheduled(None, of_acme, caused_by=cause)
