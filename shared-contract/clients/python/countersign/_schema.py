"""Validates payloads, and describes their errors without payload values."""

import json
import re
from collections.abc import Iterable, Iterator
from decimal import Decimal
from functools import cached_property
from itertools import islice
from typing import Any

import jsonschema_rs

from ._bounds import MeteredValidator, TooComplex, needs_metering
from ._identity import json_sha256

_MAX_FINDINGS = 20
# The validator collects all errors before it returns one, so a longer payload reports only its first.
_MAX_LISTED_CHARACTERS = 32_768
_OPTIONS: dict[str, Any] = {
    "validate_formats": True, "ignore_unknown_formats": False, "pattern_options": jsonschema_rs.RegexOptions(),
    "offline": True,
}


class Schema:
    """A contract's schema. Thread-safe."""

    def __init__(self, source: str) -> None:
        self.source = source
        self._validator = jsonschema_rs.JsonTextValidator(source, draft=jsonschema_rs.Draft202012, **_OPTIONS)
        self.sha256 = json_sha256(json.loads(source, parse_int=float))

    def check(self, text: str) -> list[str]:
        """The findings for a payload; none if it is valid. Raises `ValueError` if it is not JSON."""
        # This caches the results of references. Collecting errors does not.
        if self._validator.is_valid(text):
            return []
        try:
            errors = self._errors(text)
        except TooComplex as error:
            return [f"{self._place(error.path)}: {error}"]
        findings = (finding for error in errors for finding in self._findings(error))
        return list(islice(findings, _MAX_FINDINGS)) or ["payload: does not match the schema"]

    @cached_property
    def _metered(self) -> MeteredValidator | None:
        document = json.loads(self.source)
        return MeteredValidator(document, _OPTIONS) if needs_metering(document) else None

    def _errors(self, text: str) -> Iterable[jsonschema_rs.ValidationError]:
        list_all = len(text) <= _MAX_LISTED_CHARACTERS
        if self._metered:
            return self._metered.errors(json.loads(text), list_all)
        if list_all:
            return self._validator.iter_errors(text)
        try:
            self._validator.validate(text)
        except jsonschema_rs.ValidationError as error:
            return [error]
        return []

    def _findings(self, error: jsonschema_rs.ValidationError) -> Iterator[str]:
        """Pointer, rule and bound. The validator's own messages may quote values."""
        rule, bound = error.kind.name, error.kind.value
        names: list[str] = []
        if rule == "required":
            names = [bound]
        elif rule in ("additionalProperties", "unevaluatedProperties"):
            names = bound[:_MAX_FINDINGS]
        elif rule == "type":
            rule = f"type {' or '.join(bound)}"
        elif isinstance(bound, (str, int, float, Decimal)):
            rule = f"{rule} {bound}"
        for path in [[*error.instance_path, name] for name in names] or [error.instance_path]:
            yield f"{self._place(path)}: {rule}"

    def _place(self, path: Iterable[str | int]) -> str:
        return "/".join(["payload", *(self._step(str(name)) for name in path)])

    def _step(self, name: str) -> str:
        """One step of a JSON Pointer. Map keys can be payload data, so all but identifiers and declared names are *."""
        identifier = re.fullmatch(r"[A-Za-z0-9_$/-]{0,64}", name) and sum(map(str.isdigit, name)) <= 6
        return name.replace("~", "~0").replace("/", "~1") if identifier or f'"{name}"' in self.source else "*"
