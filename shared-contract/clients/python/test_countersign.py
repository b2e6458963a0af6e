"""On a real PostgreSQL: the golden vectors, and who commits what."""

import asyncio
import json
import os
from contextlib import suppress
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from uuid import UUID, uuid4

import psycopg
import pytest
from psycopg.conninfo import make_conninfo
from psycopg.rows import dict_row

from countersign import Outbox, Refused, _plain

SHARED = Path(__file__).parents[2]
os.chdir(SHARED)  # where a service has its folder of contracts
CONTRACTS = Path("messaging/contracts")
MIGRATIONS = SHARED.parent / "adapters/outbound/persistence-postgres/migrations"
GOLDEN = {name: json.loads((SHARED / f"golden/{name}.json").read_text("utf-8")) for name in ("valid", "invalid")}

outbox = Outbox(CONTRACTS)


@pytest.fixture(scope="module")
def url():
    """A database with the outbox, the golden contracts and a table of orders."""
    server = os.environ["COUNTERSIGN_TEST_POSTGRES_URL"]
    name = f"client_python_{os.getpid()}"
    with psycopg.connect(server, autocommit=True) as admin:
        admin.execute(f"CREATE DATABASE {name} TEMPLATE template0 ENCODING 'UTF8'")
        try:
            with psycopg.connect(server, dbname=name) as connection:
                prepare(connection)
            yield make_conninfo(server, dbname=name)
        finally:
            admin.execute(f"DROP DATABASE {name} WITH (FORCE)")


def prepare(connection):
    for file in sorted(MIGRATIONS.glob("*.sql")):
        connection.execute(file.read_text("utf-8"))
        connection.commit()
    for destination, partitions in GOLDEN["valid"]["destinations"].items():
        connection.execute("SELECT countersign.publish_destination(%s, %s, %s, 1000000)",
                           [destination, destination, partitions])
    for contract in GOLDEN["valid"]["contracts"]:
        connection.execute(
            "SELECT countersign.publish_contract(%(contract)s, %(version)s, %(destination)s, %(aggregate)s,"
            " %(ordering)s = 'aggregate', %(requeue_horizon)s, %(sensitivity)s, %(schema)s)", contract)
    connection.execute("CREATE TABLE orders (id text PRIMARY KEY, total numeric)")
    connection.execute("GRANT ALL ON orders TO countersign_business")


@pytest.fixture
def connection(url):
    """What it writes is gone after the test."""
    with psycopg.connect(url) as connection:
        yield connection
        connection.rollback()
        for table in ("orders", "countersign.outbox_event", "countersign.outbox_waiting"):
            connection.execute(f"DELETE FROM {table}")


def left(connection):
    """Orders and events."""
    return connection.execute(
        "SELECT (SELECT count(*) FROM orders), (SELECT count(*) FROM countersign.outbox_event)").fetchone()


def golden(connection, given):
    """Appends what a vector says. The hash is the client's own affair."""
    options = {name: value for name, value in given.items() if name != "schema_sha256"}
    options["occurred_at"] = datetime.fromisoformat(given["occurred_at"])
    return outbox.append(connection, **options)


@pytest.mark.parametrize("vector", GOLDEN["valid"]["vectors"], ids=lambda vector: vector["name"])
def test_a_valid_append_makes_its_bytes(connection, vector):
    assert golden(connection, vector["append"]) == vector["append"]["event_id"]
    stored = connection.cursor(row_factory=dict_row).execute(
        "SELECT convert_from(envelope_bytes, 'UTF8') AS envelope, encode(envelope_sha256, 'hex') AS envelope_sha256,"
        " partition_key_text AS key, lane - first_lane AS partition, vouched FROM countersign.outbox_event"
        " NATURAL JOIN countersign.outbox_contract NATURAL JOIN countersign.outbox_destination").fetchone()
    assert stored.pop("vouched")
    assert stored == {name: vector[name] for name in stored}


@pytest.mark.parametrize(
    "case", [case for case in GOLDEN["invalid"]["refused"] if "schema_sha256" not in case["append"]],
    ids=lambda case: case["name"])
def test_an_invalid_append_is_refused_by_name(connection, case):
    with pytest.raises(Refused) as refused:
        golden(connection, case["append"])
    # A client looks at the payload first.
    for field in ["payload"] if "payload" in case["fields"] else case["fields"]:
        assert field in str(refused.value)


@pytest.mark.parametrize("case", GOLDEN["invalid"]["refused_by_schema"], ids=lambda case: case["name"])
def test_what_breaks_its_schema_is_refused_before_it_is_sent(connection, case):
    with pytest.raises(Refused) as refused:
        golden(connection, case["append"])
    assert case["finding"] in refused.value.findings
    assert case["value"] not in str(refused.value)


def test_a_row_and_its_event_commit_together(url, connection):
    observer, order_id, total = connection, uuid4(), Decimal("42.50")
    # A service needs no right but to call the function.
    url = make_conninfo(url, options="-c role=countersign_business")

    outbox = Outbox("messaging/contracts")

    placed = {
        "id": order_id, "customer": "Zoë", "total": total, "lines": [{"article": "tea", "quantity": 2}],
        "created_at": datetime.now(UTC),
    }
    with psycopg.connect(url) as connection:
        connection.execute("INSERT INTO orders (id, total) VALUES (%s, %s)", [order_id, total])
        outbox.append(connection, "shop.order.placed", order_id, 1, placed)
        assert left(observer) == (0, 0)
    assert left(observer) == (1, 1)
    payload, = observer.execute(
        "SELECT convert_from(envelope_bytes, 'UTF8')::json->'payload' FROM countersign.outbox_event").fetchone()
    assert (payload["total"], payload["customer"]) == ("42.50", "Zoë")


@pytest.mark.parametrize("aggregate_id, payload", [
    ("a", {"total": "42.50"}), ("a", {"total": float("nan")}), ("a", {"total": 1j}),
    ("a", {"total": 1, "customer": "\ud83d"}), (" a", {"total": 1}), ("a\0", {"total": 1}),
    ("\ud83d", {"total": 1}), ({}, {"total": 1}),
], ids=ascii)
def test_who_ignores_a_refusal_commits_nothing(connection, aggregate_id, payload):
    connection.execute("INSERT INTO orders VALUES ('a')")
    with suppress(Exception):
        outbox.append(connection, "shop.order.placed", aggregate_id, 1, payload, version=2)
        pytest.fail("appended")
    with pytest.raises(psycopg.errors.InFailedSqlTransaction):
        connection.execute("INSERT INTO orders VALUES ('b')")
    connection.commit()
    assert left(connection) == (0, 0)


def test_a_misspelt_option_commits_nothing(connection):
    connection.execute("INSERT INTO orders VALUES ('a')")
    with pytest.raises(Refused, match="tenant: no such option"):
        outbox.append(connection, "shop.order.placed", "a", 1, {"total": 1}, version=2, tenant="acme")
    connection.commit()
    assert left(connection) == (0, 0)


def test_the_refusal_says_contract_pointer_and_rule(connection):
    with pytest.raises(Refused) as refused:
        outbox.append(connection, "shop.order.placed", "a", 1, {"total": "42.50", "c/o": 1}, version=2)
    assert str(refused.value) == (
        "shop.order.placed is refused: payload/total: type number; payload/c~1o: additionalProperties")


@pytest.mark.parametrize("name", ["ada@example.org", "DE89370400440532013000", "a\nb", "x" * 65])
def test_hides_names_that_may_be_data(connection, name):
    with pytest.raises(Refused) as refused:
        outbox.append(connection, "shop.order.placed", "a", 1, {"total": 1, name: 1}, version=2)
    assert refused.value.findings == ["payload/*: additionalProperties"]


def test_a_time_without_its_zone_is_refused(connection):
    with pytest.raises(Refused, match="occurred_at"):
        outbox.append(connection, "shop.order.placed", "a", 1, {"total": 1}, version=2, occurred_at=datetime.now())


def test_a_decimal_has_no_exponent():
    for text in ["0.00000000", "0.0000001", "120", "-42.50"]:
        assert _plain(Decimal(text)) == text


def test_a_freeze_and_a_repetition_are_told_apart(connection):
    event = "shop.order.placed", "a", 1, {"total": 12345678901234567890}
    outbox.append(connection, *event, version=2)
    connection.commit()
    with pytest.raises(psycopg.errors.UniqueViolation):
        outbox.append(connection, *event, version=2)
    connection.rollback()
    connection.execute("UPDATE countersign.outbox_gate SET admission = 'FROZEN'")
    with pytest.raises(psycopg.Error) as frozen:
        outbox.append(connection, *event, version=2)
    assert frozen.value.sqlstate == "CS002"


def test_a_connection_without_a_transaction_is_refused(url, connection):
    with psycopg.connect(url, autocommit=True, row_factory=dict_row) as business:
        with pytest.raises(psycopg.ProgrammingError, match="transaction"):
            outbox.append(business, "shop.order.placed", "a", 1, {"total": 1}, version=2)
        with business.transaction():
            outbox.append(business, "shop.order.placed", "a", 1, {"total": 1}, version=2)
    assert left(connection) == (0, 1)


def test_asynchronous_connections_append_too(url, connection):
    async def append(payload):
        async with await psycopg.AsyncConnection.connect(url) as business:
            await business.execute("INSERT INTO orders VALUES ('a')")
            with suppress(Refused):
                await outbox.append_async(business, "shop.order.placed", "a", None, payload, version=2)

    asyncio.run(append({"total": None}))
    assert left(connection) == (0, 0)
    asyncio.run(append({"total": 1}))
    assert left(connection) == (1, 1)


def test_line_ends_of_a_checkout_change_no_hash(connection, tmp_path):
    schema = (CONTRACTS / "shop.order.placed.v2.schema.json").read_bytes()
    (tmp_path / "shop.order.placed.v2.schema.json").write_bytes(schema.replace(b"\n", b"\r\n"))
    assert Outbox(tmp_path).append(connection, "shop.order.placed", "a", 1, {"total": 1}, version=2)


def test_a_schema_that_cannot_be_held_to_is_refused_at_the_start(tmp_path):
    (tmp_path / "a.v1.schema.json").write_text('{"properties":{"a":{"format":"date_time"}}}')
    with pytest.raises(ValueError, match="a.v1.schema.json.*date_time"):
        Outbox(tmp_path)
