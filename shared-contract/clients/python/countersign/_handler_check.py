"""The check of a set of handlers at startup."""

import json
import logging
from collections.abc import Awaitable, Callable, Iterator, Mapping
from difflib import get_close_matches
from os import PathLike
from typing import Any, Protocol

from ._contracts import load_schemas
from ._event_type import EventType
from ._handlers import HandlerSet
from ._marks import marks_of
from ._model_check import model_findings
from ._schema import Schema
from ._transactions import sqlstate

# A database with only receipts, or with an older schema, lacks the function.
_CAN_READ = (
    "SELECT coalesce(pg_catalog.has_function_privilege("
    "pg_catalog.to_regprocedure('countersign.published_schemas(json)')::oid, 'EXECUTE'), false)")
_PUBLISHED = "SELECT countersign.published_schemas(%s::text::json)"

_log = logging.getLogger("countersign")


class _Outbox(Protocol):
    _schemas: dict[str, Schema]


type Contracts = _Outbox | str | PathLike[str]


class HandlerMismatch(Exception):
    """The handlers would skip events or get wrong values. Each of the `findings` has the cause and the remedy."""

    def __init__(self, findings: list[str]) -> None:
        super().__init__(findings)
        self.findings = findings

    def __str__(self) -> str:
        return "\n".join(["the handlers do not match their contracts:", *self.findings])


class HandlerCheck:
    """Call `read_published` or its twin, and then `finish`."""

    def __init__(self, handlers: object, contracts: Contracts | None = None) -> None:
        self._handlers: Mapping[Any, Any] = handlers if isinstance(handlers, Mapping) else {}
        self._names = sorted(HandlerSet(handlers).contracts) if isinstance(handlers, Mapping) else []

        given = load_schemas(contracts) if isinstance(contracts, str | PathLike) else contracts and contracts._schemas
        # JSON Schemas by names such as `shop.order.placed.v1`.
        self._schemas = {name: json.loads(schema.source) for name, schema in (given or {}).items()}
        self._is_incomplete = False

    def read_published(self, fetch: Callable[[str, list[Any]], Any]) -> None:
        """`fetch` returns a statement's single value."""
        try:
            if self._names and fetch(_CAN_READ, []):
                self._add_published(fetch(_PUBLISHED, [json.dumps(self._names)]))
        except Exception as error:  # noqa: BLE001
            self._note_failure(error)

    async def read_published_async(self, fetch: Callable[[str, list[Any]], Awaitable[Any]]) -> None:
        try:
            if self._names and await fetch(_CAN_READ, []):
                self._add_published(await fetch(_PUBLISHED, [json.dumps(self._names)]))
        except Exception as error:  # noqa: BLE001
            self._note_failure(error)

    def finish(self, *, requires_contracts: bool) -> None:
        """Raises `HandlerMismatch`."""
        findings: list[str] = []
        for key, handler in self._handlers.items():
            marks = marks_of(handler)
            if requires_contracts and not marks.is_external:
                findings += self._name_findings(key.contract if isinstance(key, EventType) else key)
            if isinstance(key, EventType) and not marks.is_unchecked:
                findings += self._model_findings(key)

        if findings:
            raise HandlerMismatch(list(dict.fromkeys(findings)))

    def _add_published(self, text: str) -> None:
        self._schemas = json.loads(text) | self._schemas

    def _note_failure(self, error: Exception) -> None:
        if isinstance(error, TypeError):
            raise error  # the caller passed no connection

        self._is_incomplete = True
        _log.warning(
            "cannot compare the handlers with the published contracts, because reading those raised %s (SQLSTATE %s)",
            type(error).__name__, sqlstate(error))

    def _name_findings(self, contract: str) -> Iterator[str]:
        known = {name.rpartition(".v")[0] for name in self._schemas}
        if known and contract not in known and not self._is_incomplete:
            nearest = "".join(f" (the nearest is {name})" for name in get_close_matches(contract, known, 1))
            yield (f"{contract}: no contract has this name{nearest}, so the handler would get no events; correct the"
                   " name, or publish the contract. If it is another team's, register external(handler)")

    def _model_findings(self, event_type: EventType[Any]) -> list[str]:
        name = f"{event_type.contract}.v{event_type.version}"
        schema = self._schemas.get(name)
        try:
            findings = model_findings(event_type.model, schema, is_schema_lost=self._is_incomplete and schema is None)
        except Exception as error:  # noqa: BLE001 (a failure of the check refuses nothing)
            _log.warning("cannot check the model of %s: %r", name, error)
            return []

        model = event_type.model.__name__
        return [f"{name}, {model}: {finding}. If you mean it, register unchecked(handler)" for finding in findings]
