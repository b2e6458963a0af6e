"""An idle worker waits for a notification, if its connection and its pool allow that."""

from collections.abc import Iterator
from contextlib import closing, nullcontext

import psycopg
import pytest
from psycopg_pool import ConnectionPool
from test_worker import FAILURES, OTHER_SESSIONS, Query, Worker, offer, wait_for_orders

from countersign import Inbox, _waking, _worker

from frameworks import wait_until

DRIVERS = ["psycopg", "asyncpg", *(
    pytest.param(name, marks=pytest.mark.extended) for name in ("psycopg-async", "django"))]
FAILS_IF_LISTENING = {"sql": "SELECT 1 / (1 - count(*)) FROM pg_listening_channels()"}


@pytest.fixture
def waits(monkeypatch: pytest.MonkeyPatch) -> list[None]:
    """Has an item for each wait that has begun. A wait outlasts the test, unless a notification or a stop ends it."""
    def count(waker: _waking.Waker) -> Iterator[float]:
        begun.append(None)
        return intervals(waker)

    begun, intervals = [], _waking.Waker._intervals
    monkeypatch.setattr(_waking.Waker, "_intervals", count)
    monkeypatch.setattr(_waking, "LONGEST_WAIT", 600)
    monkeypatch.setattr(_worker, "LONGEST_WAIT", 600)
    return begun


@pytest.fixture(params=DRIVERS)
def worker(request: pytest.FixtureRequest, url: str, query: Query, waits: list[None]) -> Iterator[Worker]:
    with closing(Worker(request.param, url)) as worker:
        worker.pool_size = 2
        yield worker
    query("WITH requests AS (DELETE FROM countersign.inbox_request)"
          " DELETE FROM countersign.inbox_consumption RETURNING 1")


def assert_polls(worker: Worker, waits: list[None], monkeypatch: pytest.MonkeyPatch) -> None:
    claims, end_claim = [], _worker.Worker._end_claim
    monkeypatch.setattr(_worker.Worker, "_end_claim", lambda *arguments: claims.append(end_claim(*arguments)))
    worker.start()

    wait_until(lambda: waits or len(claims) > 2)
    assert not waits


def test_an_offer_wakes_an_idle_worker_whose_handlers_do_not_listen(
    worker: Worker, query: Query, waits: list[None],
) -> None:
    worker.start()
    ids = ["e-1", "e-2", "e-3"]
    for event_id in ids:
        wait_until(lambda: waits)
        waits.clear()
        offer(query, event_id, FAILS_IF_LISTENING)

    wait_until(lambda: len(worker.ended) == len(ids))
    assert query(FAILURES) == []
    wait_for_orders(query, *ids)


def test_outlives_the_loss_of_the_connection_on_which_it_waits(worker: Worker, query: Query, waits: list[None]) -> None:
    worker.start()
    wait_until(lambda: waits)
    latest = f"SELECT pid {OTHER_SESSIONS} AND query LIKE '%take_requests%' ORDER BY query_start DESC LIMIT 1"
    assert query(f"SELECT pg_terminate_backend(({latest}), 30000)") == [True]

    offer(query, "e")
    wait_for_orders(query, "e")


def test_polls_behind_a_pooler(worker: Worker, waits: list[None], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_waking, "_LISTEN", _waking._LISTEN.replace("::bigint", "::bigint + 1"))
    assert_polls(worker, waits, monkeypatch)


@pytest.mark.parametrize("worker", ["psycopg", "asyncpg"], indirect=True)
def test_polls_with_a_single_connection(worker: Worker, waits: list[None], monkeypatch: pytest.MonkeyPatch) -> None:
    worker.pool_size = 1
    assert_polls(worker, waits, monkeypatch)


@pytest.mark.parametrize("worker", ["psycopg"], indirect=True)
def test_does_not_keep_the_pools_last_connection(
    worker: Worker, waits: list[None], monkeypatch: pytest.MonkeyPatch,
) -> None:
    with ConnectionPool(worker.url, min_size=2) as pool, pool.connection(), closing(worker):
        monkeypatch.setattr(worker, "run", lambda: Inbox("billing").run(pool.connection, print, stop=worker.stop))
        assert_polls(worker, waits, monkeypatch)


@pytest.mark.parametrize("worker", ["psycopg"], indirect=True)
def test_leaves_only_the_applications_channels_and_notifications(
    worker: Worker, query: Query, waits: list[None],
) -> None:
    with psycopg.connect(worker.url, autocommit=True) as connection:
        connection.execute("LISTEN own")
        worker.start(lambda: Inbox("billing").run(lambda: nullcontext(connection), worker.handlers, stop=worker.stop))
        wait_until(lambda: waits)
        query("SELECT pg_notify('own', 'kept'), pg_notify(countersign.request_channel('billing'), '')")
        wait_until(lambda: len(waits) > 1)
        worker.close()

        assert connection.execute("SELECT pg_listening_channels()").fetchall() == [("own",)]
        assert [notification.payload for notification in connection.notifies(timeout=0)] == ["kept"]
