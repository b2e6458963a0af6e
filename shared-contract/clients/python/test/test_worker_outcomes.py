"""A worker's handlers outside a transaction, their verdicts, and the limit of a stop."""

import asyncio
import time
from collections.abc import Callable
from contextlib import nullcontext, suppress
from datetime import timedelta

import psycopg
import pytest
import test_worker
from test_worker import FAILURES, INBOX_ROWS, ORDERS, OTHER_SESSIONS, PLACED, Query, Script, Worker, offer

from countersign import Event, Reject, RetryLater, outside_transaction

from frameworks import wait_until

worker = test_worker.worker  # the fixture
MAIL = "shop.mail.requested"
OFFERED = "SELECT event_id FROM countersign.inbox_request WHERE NOT is_claimed AND is_permanent IS NULL ORDER BY 1"


def add_outside_handler(worker: Worker, then: Callable[[Event], None] = lambda _: None) -> None:
    """It waits for `worker.release` if the payload says so."""
    def mail(event: Event) -> None:
        worker.started.append(event.id)
        if event.payload.get("waits"):
            worker.release.wait()
        then(event)

    async def mail_async(event: Event) -> None:
        worker.started.append(event.id)
        while event.payload.get("waits") and not worker.release.is_set():
            await asyncio.sleep(0.02)
        then(event)

    worker.handlers[MAIL] = outside_transaction(mail_async if "async" in worker.driver else mail)


def test_outside_handlers_wait_without_a_connection_and_keep_their_claims(
    worker: Worker, query: Query, monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("countersign._worker._RENEWAL_INTERVAL", 0.2)
    add_outside_handler(worker)
    worker.options["concurrency"] = 21
    for number in range(20):
        offer(query, f"m-{number}", {"waits": True, "text": " " * 50_000 * (number == 0)}, contract=MAIL)
    offer(query, "order")
    worker.start()

    wait_until(lambda: len(worker.started) == 21 and query(INBOX_ROWS))
    assert query(ORDERS) == query(INBOX_ROWS) == ["order"]
    assert query(f"SELECT pid {OTHER_SESSIONS} AND state = 'idle in transaction'") == []

    worker.stop.set()
    query("UPDATE countersign.inbox_claim SET alive_until = now() RETURNING 1")
    wait_until(lambda: len(query("SELECT 1 FROM countersign.inbox_claim WHERE alive_until > now()")) == 20)

    worker.release.set()
    worker.result.result(30)
    assert len(query(INBOX_ROWS)) == len(worker.started) == 21


def test_outside_handlers_count_toward_the_concurrency(worker: Worker, query: Query) -> None:
    add_outside_handler(worker)
    for number in range(5):
        offer(query, f"m-{number}", {"waits": True}, contract=MAIL)
    worker.start()

    wait_until(lambda: len(worker.started) == 4)
    time.sleep(0.2)
    assert query(OFFERED) == ["m-4"]
    worker.release.set()
    wait_until(lambda: len(query(INBOX_ROWS)) == 5)


def test_repeats_a_failed_completion_and_not_the_handler(worker: Worker, query: Query) -> None:
    add_outside_handler(worker)
    with psycopg.connect(worker.url, autocommit=True) as connection:
        connection.execute(
            "CREATE SEQUENCE tries; ALTER TABLE countersign.inbox_consumption"
            " ADD CONSTRAINT outage CHECK (nextval('public.tries') > 1)")
        try:
            offer(query, "mail", contract=MAIL)
            worker.start()
            wait_until(lambda: query(INBOX_ROWS))
        finally:
            connection.execute("ALTER TABLE countersign.inbox_consumption DROP CONSTRAINT outage; DROP SEQUENCE tries")
    assert worker.started == ["mail"]


def test_records_verdicts_without_logging_a_reason(
    worker: Worker, query: Query, caplog: pytest.LogCaptureFixture,
) -> None:
    def decide(event: Event) -> None:
        verdict = RetryLater(timedelta(minutes=10)) if event.id == "later" else Reject("hunter2")
        raise RuntimeError from verdict

    add_outside_handler(worker, decide)
    offer(query, "later", contract=MAIL)
    offer(query, "rejected", contract=MAIL)
    worker.start()

    wait_until(lambda: len(query(FAILURES)) == 2)
    assert query(
        "SELECT concat_ws(' ', postponed_for, is_final, excerpt ~ 'hunter2') FROM countersign.inbox_claim"
        " JOIN countersign.inbox_request USING (token) ORDER BY event_id") == ["00:10:00 f f", "t t"]

    [warning] = caplog.messages
    heading, *frames = warning.splitlines()
    assert heading == f"worker billing: event 'rejected' ({MAIL}, attempt 2) failed with RuntimeError; caused by Reject"
    assert len(frames) == 2 and all(__file__ in frame for frame in frames)


def test_a_stop_ends_a_transaction_and_gives_its_event_back(worker: Worker, query: Query) -> None:
    offer(query, "slow", {"sql": "SELECT CAST(pg_sleep(60) AS text)"})
    worker.options["stop_timeout"] = timedelta(0)
    result = worker.start()
    wait_until(lambda: worker.started)

    worker.stop.set()
    result.result(10)
    assert (query(OFFERED), query(ORDERS)) == (["slow"], [])


@pytest.mark.parametrize("worker", ["asyncpg"], indirect=True)
def test_a_stop_gives_back_only_the_outside_handlers_that_it_ends(
    worker: Worker, query: Query, monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def mail(event: Event[Script]) -> None:
        worker.started.append(event.id)
        with nullcontext() if event.id == "cancelled" else suppress(asyncio.CancelledError):
            await asyncio.sleep(60)
        if event.id == "stubborn":
            await asyncio.sleep(60)

    monkeypatch.setattr("countersign._worker._GRACE", 0.3)
    worker.handlers, worker.options["stop_timeout"] = {PLACED: outside_transaction(mail)}, 0
    for event_id in ("cancelled", "returns", "stubborn"):
        offer(query, event_id)
    result = worker.start()
    wait_until(lambda: len(worker.started) == 3)

    worker.stop.set()
    result.result(10)
    assert (query(OFFERED), query(INBOX_ROWS), query(FAILURES)) == (["cancelled"], ["returns"], [])
    assert query("SELECT event_id FROM countersign.inbox_request WHERE is_claimed") == ["stubborn"]
