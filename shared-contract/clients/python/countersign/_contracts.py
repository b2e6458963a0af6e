"""Finds an application's contract files, and compares them with the published contracts."""

import json
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from os import PathLike
from pathlib import Path
from typing import Any

from ._guard import AlreadyInTransaction, run_guarded, run_guarded_async
from ._hints import MISSING_DIRECTORY, with_note
from ._schema import Schema
from ._transactions import UNEXPECTED, AsyncHandle, Handle, Prepare, run, run_async

_MAX_DEPTH = 6
_NO_CONTRACTS = (
    "the outbox has no contracts, so every append would fail; check that your build includes the contracts directory")


class ContractMismatch(Exception):
    """The database would reject appends. Each of the `findings` names a contract version, the cause and the fix."""

    def __init__(self, findings: list[str]) -> None:
        super().__init__(findings)
        self.findings = findings

    def __str__(self) -> str:
        return "\n".join(["the contracts do not match the database:", *self.findings])


def contract_text(file: Path) -> str:
    """The text of a contract's file, without a byte order mark."""
    try:
        return file.read_bytes().decode("utf-8-sig")
    except UnicodeDecodeError:
        raise ValueError(f"{file}: not valid UTF-8; save the file as UTF-8") from None


def contracts_directory(root: str | PathLike[str]) -> Path:
    """`root`, or if it has no contracts, the one directory below it that has."""
    try:
        Path(root).stat()
    except FileNotFoundError as error:
        with_note(error, MISSING_DIRECTORY)
        raise

    found = sorted(_search(Path(root), _MAX_DEPTH))
    if len(found) > 1:
        raise ValueError(f"several directories have contracts; pass one of them: {', '.join(map(str, found))}")
    return found[0] if found else Path(root)


def _search(directory: Path, depth: int) -> Iterator[Path]:
    with suppress(OSError):  # a file, or an unreadable directory
        entries = list(directory.iterdir())
        if any(re.search(r"\.v[0-9]+\.schema\.json$", entry.name) for entry in entries):
            yield directory
        elif depth > 0:
            for entry in entries:
                if not entry.name.startswith(".") and entry.name != "node_modules":
                    yield from _search(entry, depth - 1)


def check_published(connection: Handle, schemas: Mapping[str, Schema]) -> None:
    """Raises `ContractMismatch`. It begins a transaction unless the connection has one."""
    def check() -> bool:
        return _require_match(run(connection, _statement(schemas), lambda _: None))

    with suppress(AlreadyInTransaction), _closing_new_connection(connection):
        run_guarded(connection, check)
        return
    check()


async def check_published_async(connection: AsyncHandle, schemas: Mapping[str, Schema]) -> None:
    """`check_published` for asynchronous handles."""
    async def check() -> bool:
        return _require_match(await run_async(connection, _statement(schemas), lambda _: None))

    with suppress(AlreadyInTransaction):
        await run_guarded_async(connection, check)
        return
    await check()


@contextmanager
def _closing_new_connection(handle: Any) -> Iterator[None]:
    """Django connects on demand and keeps the connection, which the workers of a forking server would then share."""
    is_django = hasattr(handle, "in_atomic_block")
    original = handle.connection if is_django else None
    try:
        yield
    finally:
        if is_django and handle.connection is not original:
            handle.close()


def _statement(schemas: Mapping[str, Schema]) -> Prepare:
    if not schemas:
        raise ContractMismatch([_NO_CONTRACTS])
    hashes = json.dumps({name: schema.sha256 for name, schema in schemas.items()})
    return lambda: ("SELECT countersign.check_contracts(%s::text::json)", [hashes])


def _require_match(findings: object) -> bool:
    if not isinstance(findings, str):
        raise TypeError(UNEXPECTED)
    if findings:
        raise ContractMismatch(findings.split("\n"))
    return True
