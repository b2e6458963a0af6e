"""In a new project, any correlation or causation id is accepted."""

import json
import os
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import psycopg
import pytest

from countersign import NewEvent, Outbox, Refused
from countersign.testing import RecordingOutbox, prepare_database

from frameworks import FRAMEWORKS
from test_countersign import CONTRACTS, SHARED

CASES = {case["given"]: case["stored"] for case in json.loads((SHARED / "golden/request-ids.json").read_text("utf-8"))}
CASES["a\ud83db"] = CASES["a\0b"]
STORED = (
    "SELECT ARRAY[e::json ->> 'correlationId', e::json ->> 'causationId']"
    " FROM countersign.outbox_event, convert_from(envelope_bytes, 'UTF8') e ORDER BY position")


def test_a_project_from_init_normalizes(empty_url: str, tmp_path: Path) -> None:
    def run(*arguments: str) -> None:
        environment = {**os.environ, "DATABASE_URL": empty_url}
        subprocess.run(["countersign", *arguments], check=True, cwd=tmp_path, env=environment)

    run("init")
    profile = tmp_path / "countersign.toml"
    profile.write_text(profile.read_text().replace("localhost:9092", os.environ["COUNTERSIGN_TEST_KAFKA_BOOTSTRAP"]))
    run("migrate")
    run("contracts", "publish", "--offline")
    outbox, order = Outbox(tmp_path / "messaging/contracts"), {"customer": "Ada", "total": "1", "lines": []}
    with psycopg.connect(empty_url) as connection:
        for given in CASES:
            outbox.append(connection, "shop.order.placed", "a", None, order, correlation_id=given, causation_id=given)
        assert [row[0] for row in connection.execute(STORED)] == [[stored] * 2 for stored in CASES.values()]


@pytest.mark.parametrize("name", FRAMEWORKS)
def test_a_test_database_normalizes(name: str, url: str, query: Callable[..., list[Any]], tmp_path: Path) -> None:
    (tmp_path / "web.order.placed.v1.toml").write_text('destination = "web-events"\naggregate = "order"')
    (tmp_path / "web.order.placed.v1.schema.json").write_text(
        '{"$schema": "https://json-schema.org/draft/2020-12/schema", "type": "object"}')
    outbox = Outbox(tmp_path)
    with psycopg.connect(url) as connection:
        prepare_database(connection, tmp_path)
    with FRAMEWORKS[name](url) as framework, framework.transaction() as handle:
        framework.write(handle, "a", 1)
        for given in CASES:
            framework.append_both_ways(outbox, handle, "web.order.placed", correlation_id=given, causation_id=given)
    assert query(STORED) == [[stored] * 2 for stored in CASES.values() for _ in range(2)]


def test_a_recording_outbox_accepts_them() -> None:
    outbox = RecordingOutbox(CONTRACTS, newest_version=True)
    for given in CASES:
        outbox.append(None, "shop.order.placed", "a", None, {"total": 1}, correlation_id=given)
        outbox.append_many(None, [NewEvent("shop.order.placed", "a", None, {"total": 1}, causation_id=given)])
    assert len(outbox.events) == 2 * len(CASES)


def test_a_strict_project_rejects_them(url: str) -> None:
    outbox = Outbox(CONTRACTS, newest_version=True)
    with psycopg.connect(url) as connection:
        for given in CASES.keys() - CASES.values():
            with pytest.raises(Refused, match="correlation_id: must be"):
                outbox.append(connection, "shop.order.placed", "a", None, {"total": 1}, correlation_id=given)
            connection.rollback()
