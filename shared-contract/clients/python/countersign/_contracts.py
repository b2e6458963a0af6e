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
from ._transactions import UNEXPECTED, AsyncHandle, Handle, run, run_async

_CHECK = "SELECT countersign.check_contracts(%s::text::json)"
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


def load_schemas(root: str | PathLike[str]) -> dict[str, Schema]:
    """The schemas of a contracts directory, by names such as `shop.order.placed.v1`."""
    schemas = {}
    for file in contracts_directory(root).iterdir():
        if file.name.endswith(".schema.json"):
            text = contract_text(file)
            try:
                schemas[file.name.removesuffix(".schema.json")] = Schema(text)
            except ValueError as error:
                raise ValueError(f"{file}: {error}") from error
    return schemas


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
    """Raises `ContractMismatch`."""
    _require_match(read_value(connection, _CHECK, [_hashes(schemas)]))


async def check_published_async(connection: AsyncHandle, schemas: Mapping[str, Schema]) -> None:
    """`check_published` for asynchronous handles."""
    _require_match(await read_value_async(connection, _CHECK, [_hashes(schemas)]))


def read_value(connection: Handle, sql: str, parameters: list[Any]) -> Any:
    """Returns a statement's single value. It begins a transaction unless the connection has one."""
    def read() -> Any:
        return run(connection, lambda: (sql, parameters), lambda _: None)

    with suppress(AlreadyInTransaction), _closing_new_connection(connection):
        return run_guarded(connection, read)
    return read()


async def read_value_async(connection: AsyncHandle, sql: str, parameters: list[Any]) -> Any:
    """`read_value` for asynchronous handles."""
    async def read() -> Any:
        return await run_async(connection, lambda: (sql, parameters), lambda _: None)

    with suppress(AlreadyInTransaction):
        return await run_guarded_async(connection, read)
    return await read()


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


def _hashes(schemas: Mapping[str, Schema]) -> str:
    if not schemas:
        raise ContractMismatch([_NO_CONTRACTS])
    return json.dumps({name: schema.sha256 for name, schema in schemas.items()})


def _require_match(findings: object) -> None:
    if not isinstance(findings, str):
        raise TypeError(UNEXPECTED)
    if findings:
        raise ContractMismatch(findings.split("\n"))
