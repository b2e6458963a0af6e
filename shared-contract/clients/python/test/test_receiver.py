"""What a receiving service needs: a small schema, the event's context, the record's metadata and test helpers."""

import json
import subprocess
import sys
from datetime import datetime, timedelta, timezone
from email.message import Message
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import psycopg
import pytest
from standardwebhooks import Webhook
from test_migrations import STATE, VERSION

from countersign import Event, Inbox, NewEvent, RecordMetadata
from countersign.migrations import script
from countersign.testing import prepare_database, prepare_database_async, signed_webhook

from frameworks import FRAMEWORKS
from test_countersign import CONTRACTS, SHARED

GOLDEN = json.loads((SHARED / "golden/received.json").read_bytes())
SECRET = "whsec_" + "A" * 32
EVENT = Event("e-1", b"content")


def receipts_migration(tool: str) -> bytes:
    return subprocess.check_output(["countersign", "migrate", "--only", "receipts", "--sql", tool])


@pytest.mark.parametrize("record", GOLDEN["records"], ids=lambda record: record["name"])
def test_reads_the_context_of_every_format(record: dict[str, Any]) -> None:
    event = Event.from_kafka(SimpleNamespace(value=json.dumps(record["value"]), headers=record["headers"], timestamp=0))
    millis = event.occurred_at and round(event.occurred_at.timestamp() * 1000)
    assert [event.correlation_id, event.causation_id, millis, event.sequence, event.event_index] == record["context"]


def test_decodes_the_record_metadata() -> None:
    request = Message()  # as http.server has them
    for name, value in GOLDEN["request_headers"].items():
        request[name] = value
    metadata = RecordMetadata.from_webhook(request)
    assert {name: value.hex() for name, value in metadata.headers.items()} == GOLDEN["forwarded_hex"]
    assert list(map(metadata.header, ["X-Tenant", "binary", "empty", "absent"])) == ['a b+"%é', "\ufffd\0", "", None]
    assert (metadata.cloud_event, metadata.schema_type) == ({"source": "/bank a"}, "bank.Deposited")
    assert (metadata.traceparent, metadata.tracestate, metadata.omitted) == (request["traceparent"], "a=%41", 2)
    assert RecordMetadata.from_webhook({}) == RecordMetadata()


def test_the_standard_library_verifies_a_signed_webhook() -> None:
    event = NewEvent(
        "shop.order.placed", "order-é", 2**53 - 1, {"total": 42}, version=2, event_id="e-1", event_index=3,
        occurred_at=datetime(2026, 3, 4, 7, 6, 7, 890_000, timezone(timedelta(hours=2))),
        correlation_id="request-1", causation_id="command-1", tenant_id="acme")
    assert Webhook(SECRET).verify(*signed_webhook(SECRET, event)) == GOLDEN["records"][0]["value"]
    body, headers = signed_webhook(SECRET, NewEvent("shop.order.placed", 7, None, '{"total":1.10}'))
    assert Event.from_webhook(body).correlation_id == headers["webhook-id"] and body.endswith(b'{"total":1.10}}')
    with pytest.raises(ValueError, match="24 to 64 bytes"):
        signed_webhook("hunter2", event)


def test_every_framework_receives_and_resets_with_only_the_receipts(empty_url: str) -> None:
    with psycopg.connect(empty_url) as connection:
        connection.execute(receipts_migration("plain"))
    for name, connect in FRAMEWORKS.items():
        if name.startswith("django"):  # its settings name the shared database
            continue
        for contracts in (None, CONTRACTS):
            with connect(empty_url) as framework, framework.transaction() as handle:
                framework.wait((prepare_database_async if framework.is_async else prepare_database)(handle, contracts))
                assert [framework.receive(handle, EVENT) for _ in range(2)] == [True, False], name


def test_the_packaged_script_extends_an_alembic_migration_of_the_receipts(empty_url: str, tmp_path: Path) -> None:
    with psycopg.connect(empty_url) as connection:
        connection.execute(script(VERSION))
        expected = connection.execute(STATE).fetchone()
        connection.rollback()

        alembic, settings = [sys.executable, "-m", "alembic"], tmp_path / "alembic.ini"
        subprocess.run([*alembic, "init", "revisions"], cwd=tmp_path, check=True)
        url = "postgresql+psycopg:" + empty_url.split(":", 1)[1]
        settings.write_text(settings.read_text().replace("driver://user:pass@localhost/dbname", url))
        (tmp_path / "revisions/versions/receipts.py").write_bytes(receipts_migration("alembic"))
        subprocess.run([*alembic, "upgrade", "head"], cwd=tmp_path, check=True)

        assert Inbox("billing").receive(connection, EVENT)
        connection.execute(script(VERSION))
        assert connection.execute(STATE).fetchone() == expected
        assert not Inbox("billing").receive(connection, EVENT)
