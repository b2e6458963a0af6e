"""The hints that all the libraries share, in the error's attribute and in its traceback."""

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from traceback import format_exception
from typing import Any

import psycopg
import pytest

from countersign import Event, Inbox, MalformedEvent, NewEvent, Outbox, Refused, sqlstate

from frameworks import FRAMEWORKS
from test_countersign import SHARED

GOLDEN = json.loads((SHARED / "golden/hints.json").read_text())


def name_of(vector: dict[str, Any]) -> str:
    return vector["name"]


def shown(error: BaseException) -> str:
    return "".join(format_exception(error))


@pytest.fixture
def outbox(tmp_path: Path) -> Outbox:
    for stem in GOLDEN["files"]:
        (tmp_path / f"{stem}.schema.json").write_text(json.dumps(GOLDEN["schema"]))
    return Outbox(tmp_path)


def failure(url: str, vector: dict[str, Any], call: Callable[[Any], object]) -> Exception:
    with psycopg.connect(url) as connection, connection.transaction(force_rollback=True):
        for statement in vector["prepare"]:
            connection.execute(statement)
        with pytest.raises((Refused, psycopg.Error)) as raised:
            call(connection)
    return raised.value


@contextmanager
def without_schema(url: str) -> Iterator[None]:
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute("ALTER SCHEMA countersign RENAME TO elsewhere")
        try:
            yield
        finally:
            connection.execute("ALTER SCHEMA elsewhere RENAME TO countersign")


@pytest.mark.parametrize("vector", GOLDEN["events"], ids=name_of)
def test_explains_a_rejected_event(vector: dict[str, Any], outbox: Outbox, url: str) -> None:
    event, version = (vector["contract"], "a", None, vector["payload"]), vector["version"]
    for append in (
        lambda connection: outbox.append(connection, *event, version=version),
        lambda connection: outbox.append_many(connection, [NewEvent(*event, version=version)]),
    ):
        error = failure(url, vector, append)
        assert error.hint == vector["hint"]
        assert str(error).endswith(f"is refused: {'; '.join(error.findings)}")
        assert f"Hint: {vector['hint'] or vector['only_printed']}" in shown(error)


@pytest.mark.parametrize("vector", GOLDEN["setup"], ids=name_of)
def test_explains_a_database_that_is_not_set_up(vector: dict[str, Any], outbox: Outbox, url: str) -> None:
    for operation, call in (
        ("append", lambda connection: outbox.append(connection, "shop.order.shipped", "a", 1, {})),
        ("append", outbox.check_contracts),
        ("receive", lambda connection: Inbox("billing").receive(connection, Event("a", b"{}"))),
    ):
        error = failure(url, vector, call)
        assert type(error) is psycopg.errors.lookup(vector["sqlstate"])
        assert f"Hint: {vector[operation]}" in shown(error)


@pytest.mark.parametrize("name", FRAMEWORKS)
def test_every_framework_keeps_the_hints(name: str, outbox: Outbox, url: str) -> None:
    unpublished, unmigrated = GOLDEN["events"][0], GOLDEN["setup"][0]
    with FRAMEWORKS[name](url) as framework:
        append = outbox.append_async if framework.is_async else outbox.append
        with pytest.raises(Refused) as refused, framework.transaction() as handle:
            framework.wait(append(handle, unpublished["contract"], "a", 1, {}))
        assert refused.value.hint == unpublished["hint"]

        with without_schema(url), pytest.raises(Exception, match="exist") as raised, framework.transaction() as handle:
            framework.wait(append(handle, unpublished["contract"], "a", 1, {}))
        assert sqlstate(raised.value) == unmigrated["sqlstate"]
        assert f"Hint: {unmigrated['append']}" in shown(raised.value)


@pytest.mark.parametrize("vector", GOLDEN["bodies"], ids=name_of)
def test_explains_a_body_that_is_not_an_envelope(vector: dict[str, Any]) -> None:
    with pytest.raises(MalformedEvent) as raised:
        Event.from_webhook(vector["body"])
    assert f"Hint: {vector['hint']}" in shown(raised.value)


def test_explains_a_missing_directory(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError) as raised:
        Outbox(tmp_path / "missing")
    assert f"Hint: {GOLDEN['missing_directory']}" in shown(raised.value)
