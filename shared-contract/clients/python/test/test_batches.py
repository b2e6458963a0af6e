"""`append_many` stores and rejects what single appends do, in the client and in SQL."""

import json
import os
import re
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from datetime import datetime
from pathlib import Path
from typing import Any

import psycopg
import pytest

from countersign import NewEvent, Outbox, Refused
from countersign.testing import RecordingOutbox

from frameworks import Order, outbox
from test_countersign import CONTRACTS, GOLDEN, SHARED, golden

APPEND_MANY = "SELECT countersign.append_many(%s)"
VALID = {"contract": "shop.order.placed", "version": 2, "aggregate_id": "a", "payload": {"total": 1}}
ENVELOPES = "SELECT convert_from(envelope_bytes, 'UTF8') FROM countersign.outbox_event ORDER BY position"


@pytest.fixture
def connection(url: str) -> Iterator[psycopg.Connection]:
    with psycopg.connect(url) as connection:
        yield connection
        connection.rollback()


def new_event(given: dict[str, Any]) -> NewEvent:
    arguments = {name: value for name, value in given.items() if name != "schema_sha256"}
    return NewEvent(**{**arguments, "occurred_at": datetime.fromisoformat(given["occurred_at"])})


def test_valid_vectors_have_their_golden_bytes(connection: psycopg.Connection) -> None:
    for vector in GOLDEN["valid"]["vectors"]:
        assert outbox.append_many(connection, [new_event(vector["append"])]) == [vector["append"]["event_id"]]
        assert connection.execute(ENVELOPES).fetchall() == [(vector["envelope"],)], vector["name"]
        connection.rollback()


def test_invalid_vectors_have_the_findings_of_a_single_append(connection: psycopg.Connection) -> None:
    first = NewEvent("shop.order.placed", "first", None, {"total": 1}, version=2)
    cases = [case for case in GOLDEN["invalid"]["refused"] if "schema_sha256" not in case["append"]]
    for case in cases + GOLDEN["invalid"]["refused_by_schema"]:
        with pytest.raises(Refused) as single:
            golden(connection, case["append"])
        connection.rollback()
        with pytest.raises(Refused) as batch:
            outbox.append_many(connection, [first, new_event(case["append"])])
        connection.rollback()
        assert (batch.value.index, batch.value.findings) == (1, single.value.findings), case["name"]


def test_sql_keeps_the_text_of_an_object_payload(connection: psycopg.Connection) -> None:
    connection.execute("SET LOCAL ROLE countersign_business")
    connection.execute(APPEND_MANY, [json.dumps([VALID]).replace('"total": 1', '"total":  1.10')])
    connection.execute("RESET ROLE")
    assert connection.execute(ENVELOPES).fetchone()[0].endswith('"payload":{"total":  1.10}}')


@pytest.mark.parametrize("events, message, finding", [
    ([VALID, {**VALID, "tenant": "acme"}], "at index 1", "tenant: no such argument"),
    ([VALID, VALID, None], "at index 2", "event: must be a JSON object"),
    (VALID, "the event was rejected", "events: must be a JSON array"),
])
def test_sql_rejects_a_malformed_batch(connection: psycopg.Connection, events: Any, message: str, finding: str) -> None:
    with pytest.raises(psycopg.Error, match=message) as error:
        connection.execute(APPEND_MANY, [json.dumps(events)])
    assert error.value.sqlstate == "CS001"
    assert finding in error.value.diag.message_detail


def test_stores_the_rows_of_single_appends(connection: psycopg.Connection) -> None:
    """Every column of both tables, for routes with the hashed key, another key and no lane."""
    rows = """SELECT to_jsonb(e) - 'position' - 'created_at', w.lane, w.bytes, w.part = position >> 16 & 7
        FROM countersign.outbox_event e FULL JOIN countersign.outbox_waiting w USING (position) ORDER BY position"""
    events = [new_event({**vector["append"], "event_id": f"e-{number}", "sequence": number})
              for number, vector in enumerate(GOLDEN["valid"]["vectors"])]
    for route in ("open = true", "key_source = 'aggregate-id', wire_format = 'payload'", "first_lane = NULL"):
        stored = []
        for append in (
            lambda: outbox.append_many(connection, events),
            lambda: [outbox.append(connection, e.contract, e.aggregate_id, e.sequence, e.payload, **e.options)
                     for e in events],
        ):
            connection.execute(f"UPDATE countersign.outbox_route SET {route}")
            stored.append((append(), connection.execute(rows).fetchall()))
            connection.rollback()
        assert stored[0] == stored[1], route
        assert len(stored[0][1]) == len(events)


def test_equal_events_are_stored_separately(connection: psycopg.Connection) -> None:
    [ids] = connection.execute(APPEND_MANY, [json.dumps([VALID] * 3)]).fetchone()
    assert len(set(ids)) == len(connection.execute(ENVELOPES).fetchall()) == 3


@pytest.mark.parametrize("invalid", [{**VALID, "aggregate_id": " "}, {**VALID, "tenant": "acme"}])
def test_the_first_failing_event_decides_the_error(connection: psycopg.Connection, invalid: dict[str, Any]) -> None:
    named = {**VALID, "event_id": "e-1"}
    for events, code in [([named, named, invalid], "23505"), ([named, invalid, named], "CS001")]:
        with pytest.raises(psycopg.Error) as error:
            connection.execute(APPEND_MANY, [json.dumps(events)])
        connection.rollback()
        assert error.value.sqlstate == code


def test_a_freeze_keeps_its_sqlstate(connection: psycopg.Connection) -> None:
    connection.execute("UPDATE countersign.outbox_gate SET admission = 'FROZEN'")
    with pytest.raises(psycopg.Error) as error:
        connection.execute(APPEND_MANY, [json.dumps([VALID])])
    assert error.value.sqlstate == "CS002"


@pytest.mark.parametrize("isolation, code", [("READ COMMITTED", "CS002"), ("REPEATABLE READ", "40001")])
def test_a_batch_that_waited_for_a_freeze_sees_it(
    url: str, connection: psycopg.Connection, query: Callable[..., list[Any]], isolation: str, code: str,
) -> None:
    connection.execute(f"SET TRANSACTION ISOLATION LEVEL {isolation}")
    with ThreadPoolExecutor() as threads, psycopg.connect(url) as operator:
        operator.execute("SELECT countersign.hold_appends(); UPDATE countersign.outbox_gate SET admission = 'FROZEN'")
        batch = threads.submit(connection.execute, APPEND_MANY, [json.dumps([VALID])])
        while not batch.done() and query("SELECT pg_blocking_pids(%s)", [connection.info.backend_pid]) == [[]]:
            wait([batch], timeout=0.02)
        operator.commit()
        error = batch.exception()
        connection.rollback()
        operator.execute("UPDATE countersign.outbox_gate SET admission = 'OPEN'")
    assert getattr(error, "sqlstate", None) == code


def test_newest_version_replaces_only_the_default(connection: psycopg.Connection) -> None:
    outbox = Outbox(CONTRACTS, newest_version=True)
    orders = [Order(id="a", total=1), Order(id="b", total=2)]
    ids = outbox.append_many(connection, [
        NewEvent("shop.order.placed", order.id, None, {"total": order.total}) for order in orders])
    ids.append(outbox.append(connection, "shop.order.placed", "c", None, {"total": 3}))
    stored = connection.execute("SELECT event_id, payload_version FROM countersign.outbox_event ORDER BY position")
    assert stored.fetchall() == [(event_id, 2) for event_id in ids]
    with pytest.raises(Refused, match="required"):
        outbox.append(connection, "shop.order.placed", "c", None, {"total": 3}, version=1)


def test_the_guides_sql_appends_valid_events_after_init(empty_url: str, tmp_path: Path) -> None:
    def run(*arguments: str) -> None:
        environment = {**os.environ, "DATABASE_URL": empty_url}
        subprocess.run(["countersign", *arguments], cwd=tmp_path, env=environment, check=True)

    run("init")
    profile = tmp_path / "countersign.toml"
    profile.write_text(profile.read_text().replace("localhost:9092", os.environ["COUNTERSIGN_TEST_KAFKA_BOOTSTRAP"]))
    run("migrate")
    run("contracts", "publish", "--offline")
    page = (SHARED.parent / "docs/guides/clients.md").read_text("utf-8")
    [check] = re.findall(r"`(SELECT countersign.check_contracts.*?)`", page)
    with psycopg.connect(empty_url, autocommit=True) as connection:
        assert connection.execute(check).fetchone() == ("",)
        for block in re.findall(r"^```sql\n(.*?)^```$", page, re.DOTALL | re.MULTILINE):
            connection.execute(block)
        events = [json.loads(envelope) for (envelope,) in connection.execute(ENVELOPES)]
        assert len(events) == 4
        # The SQL functions do not validate payloads.
        validator = RecordingOutbox(tmp_path / CONTRACTS)
        for event in events:
            validator.append(connection, event["contractId"], event["aggregate"]["id"], None, event["payload"])
