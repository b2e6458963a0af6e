"""Finding the contracts, checking them at startup, and explaining an undeclared field."""

import json
import shutil
from pathlib import Path

import psycopg
import pytest
from test_handlers import Consumer, Query

from countersign import ContractMismatch, NewEvent, Outbox, Refused
from countersign.testing import RecordingOutbox, recording

from frameworks import FRAMEWORKS
from test_countersign import CONTRACTS


def test_finds_the_contracts_in_one_subdirectory(tmp_path: Path) -> None:
    Outbox(tmp_path)
    with pytest.raises(FileNotFoundError):
        Outbox(tmp_path / "missing")
    for name in ("messaging/contracts", ".git/copy", "node_modules/copy"):
        shutil.copytree(CONTRACTS, tmp_path / name)
    RecordingOutbox(tmp_path).append(None, "shop.order.placed", "a", 1, {"total": 1}, version=2)
    shutil.copytree(CONTRACTS, tmp_path / "other")
    with pytest.raises(ValueError, match="messaging/contracts, .*other$"):
        Outbox(tmp_path)


@pytest.mark.parametrize("name", FRAMEWORKS)
def test_checks_the_contracts_with_or_without_a_transaction(name: str, url: str, query: Query, tmp_path: Path) -> None:
    for version in (1, 2, 9):
        shutil.copy(Path(CONTRACTS, "shop.order.placed.v2.schema.json"),
                    tmp_path / f"shop.order.placed.v{version}.schema.json")

    def verify(handle: object) -> None:
        check = Outbox.check_contracts_async if framework.is_async else Outbox.check_contracts
        with pytest.raises(ContractMismatch) as raised:
            framework.wait(check(Outbox(tmp_path), handle))
        assert [finding.split(";")[0] for finding in raised.value.findings] == [
            "shop.order.placed.v1: does not match the published schema",
            "shop.order.placed.v9: not published in this database"]
        framework.wait(check(Outbox(CONTRACTS), handle))

    with FRAMEWORKS[name](url) as framework:
        verify(Consumer(framework, query).connection)
        with framework.transaction() as handle:
            verify(handle)


def test_the_check_needs_only_the_business_role_and_no_database_while_recording(url: str) -> None:
    outbox = Outbox(CONTRACTS)
    with psycopg.connect(url, options="-c role=countersign_business") as connection:
        outbox.check_contracts(connection)
    with recording(outbox):
        outbox.check_contracts(None)


def test_the_check_fails_if_there_are_no_contracts(url: str, tmp_path: Path) -> None:
    with psycopg.connect(url) as connection, pytest.raises(ContractMismatch, match="has no contracts"):
        Outbox(tmp_path).check_contracts(connection)


def test_the_hint_names_the_version_for_a_new_field(tmp_path: Path) -> None:
    for version, fields in (1, {}), (2, {}), (3, {"coupon": {}}):
        schema = {"properties": fields, "additionalProperties": False}
        (tmp_path / f"a.b.v{version}.schema.json").write_text(json.dumps(schema))

    for version, field, remedy in (1, "coupon", "; version 3 accepts the payload"), (3, "note", "add version 4 with"):
        with pytest.raises(Refused) as raised:
            RecordingOutbox(tmp_path).append(None, "a.b", "a", payload={field: 1}, version=version)
        assert remedy in raised.value.hint


def test_the_hint_names_an_undeclared_field_and_the_version() -> None:
    outbox = RecordingOutbox(CONTRACTS, newest_version=True)
    event = "shop.order.placed", "a", 1, {"total": 1, "coupon": "hunter2"}
    for append in (lambda: outbox.append(None, *event), lambda: outbox.append_many(None, [NewEvent(*event)])):
        with pytest.raises(Refused, match="is refused: payload/coupon: additionalProperties$") as raised:
            append()
        assert raised.value.hint.startswith("version 2 of shop.order.placed does not declare payload/coupon; ")
    with pytest.raises(Refused) as raised:
        outbox.append(None, "shop.order.placed", "a", 1, {})
    assert raised.value.hint is None
