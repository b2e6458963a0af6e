"""The client installs outside the checkout, loads without any driver, and carries its types and its SQL."""

import re
import shutil
import subprocess
import sys
from collections.abc import Callable
from importlib.metadata import distributions
from pathlib import Path
from typing import Any

import jsonschema_rs
import pytest

from countersign.migrations import script

from frameworks import EVENT_TOTALS
from test_countersign import CONTRACTS, MIGRATIONS, SHARED

CLIENT = "shared-contract/clients/python"
ADAPTER = "adapters/outbound/persistence-postgres"
VERSION = len(list(MIGRATIONS.glob("[0-9]*.sql")))
PIP = [sys.executable, "-m", "pip", "--quiet"]
OFFLINE = ["--no-index", "--no-deps", "--no-build-isolation"]
PROGRAM = f"""
from countersign import Outbox
from countersign.migrations import script
from countersign.testing import RecordingOutbox

assert script({VERSION}) == open("script.sql", encoding="utf-8").read()
outbox: Outbox = RecordingOutbox({str(CONTRACTS.resolve())!r})

class Connection:
    def commit(self) -> None: ...

outbox.append(Connection(), "shop.order.placed", "a", 1, {{"total": 1}}, version=2)

def mistakes() -> None:
    outbox.append(object(), "shop.order.placed", "a", 1, {{}})  # type: ignore[arg-type]
    outbox.append(Connection(), "shop.order.placed", "a", 1, {{}}, tenant="acme")  # type: ignore[call-arg]
"""
WITHOUT_PSYCOPG = f"""
import asyncio, sys
sys.modules["psycopg"] = None  # importing it now fails

import asyncpg, psycopg2
from countersign import Event, Inbox, Outbox

url, outbox, inbox = sys.argv[1], Outbox({str(CONTRACTS.resolve())!r}), Inbox("billing")
placed = "shop.order.placed"

handlers = {{placed: lambda connection, _: outbox.append(connection, placed, "a", None, {{"total": 1}}, version=2)}}
inbox.check_handlers(connection := psycopg2.connect(url), handlers)
inbox.handle(connection, Event("e-1", b"", contract=placed), handlers)

async def main():
    await inbox.handle_async(connection := await asyncpg.connect(url), Event("e-2", b""), lambda connection, _: (
        outbox.append_async(connection, placed, "a", None, {{"total": 2}}, version=2)))
    await connection.close()

asyncio.run(main())
"""


def run(*command: str | Path, cwd: Path) -> None:
    subprocess.run(command, cwd=cwd, check=True)


def test_works_without_psycopg(url: str, query: Callable[..., list[Any]]) -> None:
    run(sys.executable, "-c", WITHOUT_PSYCOPG, url, cwd=Path(__file__).parents[1])
    assert query(EVENT_TOTALS) == [1, 2]


@pytest.mark.parametrize("source", ["wheel", "git"])
def test_installs(source: str, tmp_path: Path) -> None:
    repository = tmp_path / "repository"
    for folder in (CLIENT, ADAPTER):
        shutil.copytree(
            SHARED.parent / folder, repository / folder, symlinks=True, ignore=shutil.ignore_patterns(".*", "build"))
    if source == "wheel":
        run(*PIP, "wheel", *OFFLINE, repository / CLIENT, cwd=tmp_path)
        [package] = tmp_path.glob("*.whl")
    else:
        identity = ["-c", "user.name=test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false"]
        for arguments in (["init", "-q"], ["add", "."], ["commit", "-qm", "Test"]):
            run("git", *identity, *arguments, cwd=repository)
        package = f"git+{repository.as_uri()}#subdirectory={CLIENT}"

    # An environment with nothing but the client and its one dependency.
    run(sys.executable, "-m", "venv", "--without-pip", "venv", cwd=tmp_path)
    python, [packages] = tmp_path / "venv/bin/python", tmp_path.glob("venv/lib/*/site-packages")
    run(*PIP, "install", *OFFLINE, "--target", packages, package, cwd=tmp_path)
    [client] = distributions(path=[str(packages)])
    assert [re.sub(">=[0-9.]+", "", needed) for needed in client.requires] == [
        "jsonschema-rs", 'psycopg; extra == "psycopg"']
    (packages / "jsonschema_rs").symlink_to(Path(jsonschema_rs.__file__).parent)

    shutil.rmtree(repository)
    (tmp_path / "script.sql").write_text(script(VERSION), "utf-8")
    (tmp_path / "program.py").write_text(PROGRAM)
    run(python, "program.py", cwd=tmp_path)
    assert (packages / "countersign/py.typed").exists()
    if source == "wheel":
        # --strict reports a `type: ignore` that suppresses nothing.
        run(sys.executable, "-m", "mypy", "--strict", "--python-executable", python, "program.py", cwd=tmp_path)
