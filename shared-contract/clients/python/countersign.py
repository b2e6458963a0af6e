"""Appends events to the outbox, in the transaction that you already have.

After a refusal that transaction cannot commit, also when the caller ignores the error.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import date, datetime
from decimal import Decimal
from hashlib import sha256
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypedDict, Union
from uuid import UUID

import jsonschema_rs
import psycopg
from psycopg.pq import TransactionStatus
from psycopg.rows import scalar_row

if TYPE_CHECKING:
    from typing_extensions import Unpack

Id = Union[str, int, UUID]


class Options(TypedDict, total=False):
    """What can be said of an event beside its payload."""

    version: int  # of the contract; 1 unless said
    event_index: int  # its place among the events of one sequence; 0 unless said
    event_id: Id  # a new one unless said
    occurred_at: datetime  # with its time zone; now unless said
    correlation_id: Id  # groups the events of one workflow; the event's own id unless said
    causation_id: Id
    traceparent: str  # W3C Trace Context
    tracestate: str
    tenant_id: Id


class Refused(ValueError):
    """The event breaks a rule. `findings` has everything that is wrong: the place and the rule, never a value."""

    def __init__(self, contract: str, findings: list[str]) -> None:
        super().__init__(f"{contract} is refused: {'; '.join(findings)}")
        self.findings = findings


class Outbox:
    """The contracts of a folder, ready to append. Make one when the program starts; threads may share it."""

    def __init__(self, contracts: str | PathLike[str]) -> None:
        self._schemas: dict[str, tuple[jsonschema_rs.JsonTextValidator, str]] = {}
        for file in Path(contracts).iterdir():
            if not file.name.endswith(".schema.json"):
                continue
            # What is published does not depend on how the files were checked out.
            schema = file.read_bytes().replace(b"\r\n", b"\n")
            try:
                validator = jsonschema_rs.JsonTextValidator(
                    schema.decode(), draft=jsonschema_rs.Draft202012, validate_formats=True,
                    ignore_unknown_formats=False, pattern_options=jsonschema_rs.RegexOptions(), offline=True)
            except ValueError as error:
                raise ValueError(f"{file}: {error}") from error
            self._schemas[file.name.removesuffix(".schema.json")] = validator, sha256(schema).hexdigest()

    def append(
        self, connection: psycopg.Connection[Any], contract: str, aggregate_id: Id, sequence: int | None,
        payload: Mapping[str, Any] | str, **options: Unpack[Options],
    ) -> str:
        """Appends an event in the connection's transaction and returns its id.

        `sequence` is the aggregate's version; `None` leaves the order to the outbox. Append after the statement
        that locks or changes the aggregate's row. A `payload` that is a text is taken as JSON, as it is.

        Raises `Refused`, or psycopg's error: its `sqlstate` is CS002 while appends are frozen, and 23505 when the
        event, or one with its sequence and index, exists already.
        """
        call = self._call(connection, contract, aggregate_id, sequence, payload, **options)
        try:
            return psycopg.Cursor(connection, row_factory=scalar_row).execute(*call).fetchone()
        except Exception as error:
            if _is_unsent(error):
                with suppress(psycopg.Error):
                    connection.execute(*_refusal("an argument cannot be sent"))
            raise _told(error, contract) from None

    async def append_async(
        self, connection: psycopg.AsyncConnection[Any], contract: str, aggregate_id: Id, sequence: int | None,
        payload: Mapping[str, Any] | str, **options: Unpack[Options],
    ) -> str:
        """`append` on an `AsyncConnection`."""
        call = self._call(connection, contract, aggregate_id, sequence, payload, **options)
        try:
            cursor = psycopg.AsyncCursor(connection, row_factory=scalar_row)
            return await (await cursor.execute(*call)).fetchone()
        except Exception as error:
            if _is_unsent(error):
                with suppress(psycopg.Error):
                    await connection.execute(*_refusal("an argument cannot be sent"))
            raise _told(error, contract) from None

    def _call(
        self, connection: psycopg.Connection[Any] | psycopg.AsyncConnection[Any], contract: str, aggregate_id: Id,
        sequence: int | None, payload: Mapping[str, Any] | str, *, version: int = 1, event_index: int = 0,
        event_id: Id | None = None, occurred_at: datetime | None = None, correlation_id: Id | None = None,
        causation_id: Id | None = None, traceparent: str | None = None, tracestate: str | None = None,
        tenant_id: Id | None = None, **unknown: object,
    ) -> tuple[str, list[Any]]:
        """The statement to run: the append, or the refusal that keeps the transaction from committing."""
        if connection.autocommit and connection.info.transaction_status == TransactionStatus.IDLE:
            raise psycopg.ProgrammingError("append needs the transaction that writes the business row")
        if f"{contract}.v{version}" not in self._schemas:
            return _refusal(f"contract, version: the folder has no {contract}.v{version}.schema.json")
        validator, schema_sha256 = self._schemas[f"{contract}.v{version}"]
        try:
            text = payload if isinstance(payload, str) else json.dumps(
                payload, default=_plain, ensure_ascii=False, separators=(",", ":"))
            findings = [finding for error in validator.iter_errors(text) for finding in _findings(error)]
        except Exception as error:  # whatever it is, the business row must not commit alone
            findings = [f"payload: {error}"]
        findings += [f"{name}: no such option" for name in unknown]
        if isinstance(occurred_at, datetime) and occurred_at.utcoffset() is None:
            findings.append("occurred_at: without its time zone")  # the session's would be taken
        if findings:
            return _refusal(*findings)
        return (
            "SELECT countersign.append(%s, %s::text, %s, %s::bigint, %s::integer, %s::integer, %s::text,"
            " %s::timestamptz, %s::text, %s::text, %s, %s, %s::text, %s)",
            [contract, aggregate_id, text, sequence, event_index, version, event_id, occurred_at,
             correlation_id, causation_id, traceparent, tracestate, tenant_id, schema_sha256],
        )


def _plain(value: object) -> str:
    """Texts for what JSON has no type for; a decimal keeps its digits."""
    if isinstance(value, Decimal):
        return format(value, "f")  # never 0E-8
    if isinstance(value, UUID):
        return str(value)
    if isinstance(value, date):
        return value.isoformat()
    raise TypeError(f"{type(value).__name__} cannot be written as JSON")


def _findings(error: jsonschema_rs.ValidationError) -> Iterator[str]:
    """Pointer, rule and bound. The validator's own messages may quote values."""
    rule, bound = error.kind.name, error.kind.value
    names: list[str] = []
    if rule == "required":
        names = [bound]
    elif rule in ("additionalProperties", "unevaluatedProperties"):
        names = bound
    elif rule == "type":
        rule = f"type {' or '.join(bound)}"
    elif isinstance(bound, (str, int, float, Decimal)):
        rule = f"{rule} {bound}"
    for path in [[*error.instance_path, name] for name in names] or [error.instance_path]:
        steps = (str(step).replace("~", "~0").replace("/", "~1") for step in path)
        yield f"{'/'.join(['payload', *steps])}: {rule}"


def _refusal(*findings: str) -> tuple[str, list[Any]]:
    return "SELECT countersign.refuse(%s)", ["\n".join(findings)]


def _is_unsent(error: Exception) -> bool:
    """Whether the server has not heard of it, and would still commit."""
    return getattr(error, "sqlstate", None) is None


def _told(error: Exception, contract: str) -> Exception:
    if isinstance(error, psycopg.Error) and error.sqlstate == "CS001":
        return Refused(contract, (error.diag.message_detail or "").split("\n"))
    return error
