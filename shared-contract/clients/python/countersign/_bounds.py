"""Limits the work of collecting a payload's errors.

References let a small schema apply itself to a small payload an exponential number of times. The validator cannot be
cancelled, so such a schema is rewritten: a keyword counts steps, and past the limit no reference is followed.
"""

import math
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

import jsonschema_rs

_BASE_STEPS = 1_000_000
_STEPS_PER_VALUE = 1_000
_BYTES_PER_VALUE = 16
# Listing errors uses memory for each step, so it gets fewer. Beyond them, only the first error is reported.
_LISTING_STEPS = 10_000
# A schema needs no metering if inlining its references would make it at most this many times larger.
_MAX_EXPANSION = 10

_STEP = "x-countersign-step"
_REFERENCES = ("$ref", "$dynamicRef")
_UNIONS = ("anyOf", "oneOf")
_SUBSCHEMA = (
    "additionalProperties", "contains", "else", "if", "items", "not", "propertyNames", "then", "unevaluatedItems",
    "unevaluatedProperties")
_SUBSCHEMA_LISTS = ("allOf", "prefixItems", *_UNIONS)
_SUBSCHEMA_MAPS = ("$defs", "definitions", "dependencies", "dependentSchemas", "patternProperties", "properties")
# The cost of these grows with the value.
_SCANNING = (
    "additionalProperties", "contains", "items", "pattern", "patternProperties", "propertyNames", "uniqueItems")


class TooComplex(Exception):
    """Collecting errors was abandoned at `path`."""

    def __init__(self, path: list[str | int], limit: int) -> None:
        super().__init__(
            f"too complex to validate within the limit of {limit} steps;"
            " reduce the payload's nesting or simplify the schema")
        self.path = path


class MeteredValidator:
    """Collects the errors of parsed payloads within the step limit."""

    def __init__(self, document: Any, options: dict[str, Any]) -> None:
        """Rewrites `document` in place."""
        _rewrite(document, in_union=False)
        self._validator = jsonschema_rs.Draft202012Validator(document, keywords={_STEP: _Step}, **options)

    def errors(self, payload: Any, list_all: bool) -> Iterable[jsonschema_rs.ValidationError]:
        """The payload's errors, or only the first if there are too many. Raises `TooComplex`."""
        if list_all:
            try:
                with _metering(_Meter(payload, _LISTING_STEPS)):
                    return self._validator.iter_errors(payload)
            except TooComplex:
                pass

        with _metering(_Meter(payload)):
            try:
                self._validator.validate(payload)
            except jsonschema_rs.ValidationError as error:
                return [error]
        return []


def needs_metering(document: Any) -> bool:
    """Whether references are recursive, multiply the schema's size, or are not simple enough to tell."""
    sizes: dict[str, float] = {}

    def expanded(schema: Any, follow: bool) -> float:
        if not isinstance(schema, dict):
            return 1
        total = 1 + sum(expanded(child, follow) for _, child in _subschemas(schema))
        if follow and ("$dynamicRef" in schema or ("$id" in schema and schema is not document)):
            return math.inf

        if follow and isinstance(reference := schema.get("$ref"), str):
            if reference not in sizes:
                sizes[reference] = math.inf
                name = reference.removeprefix("#/$defs/")
                if name != reference and name in document.get("$defs", {}):
                    sizes[reference] = expanded(document["$defs"][name], follow)
            total += sizes[reference]
        return total

    try:
        return expanded(document, follow=True) > _MAX_EXPANSION * expanded(document, follow=False)
    except RecursionError:
        return True


@dataclass
class _Meter:
    payload: Any
    limit: int = _BASE_STEPS
    steps: int = 0
    stopped_at: list[str | int] | None = None


_METER: ContextVar[_Meter] = ContextVar("countersign_meter")


class _Step:
    """The keyword that counts steps. It fails once the limit is exceeded."""

    def __init__(self, parent_schema: dict[str, Any], value: Any, schema_path: list[str | int]) -> None:
        pass

    def validate(self, instance: Any) -> None:
        meter = _METER.get()
        if isinstance(instance, (dict, list)):
            meter.steps += 1 + len(instance)
        else:
            meter.steps += 1 + len(instance) // _BYTES_PER_VALUE if isinstance(instance, str) else 1
        if meter.steps <= meter.limit:
            return

        # Few payloads get this far, so the others are never measured.
        if meter.limit == _BASE_STEPS:
            meter.limit += _STEPS_PER_VALUE * _size(meter.payload)
        if meter.steps > meter.limit:
            if meter.stopped_at is None:
                meter.stopped_at = _path_to(instance, meter.payload) or []
            raise ValueError


@contextmanager
def _metering(meter: _Meter) -> Iterator[None]:
    token = _METER.set(meter)
    try:
        yield
    finally:
        _METER.reset(token)
    if meter.stopped_at is not None:
        raise TooComplex(meter.stopped_at, meter.limit)


def _rewrite(schema: Any, in_union: bool) -> None:
    """Makes each reference conditional on the step keyword. No subschema moves, so pointers to them stay valid."""
    if not isinstance(schema, dict):
        return

    for keyword, child in _subschemas(schema):
        _rewrite(child, keyword in _UNIONS or (in_union and keyword not in ("$defs", "definitions")))
    if any(schema.get(keyword, False) is not False for keyword in _SCANNING):
        schema[_STEP] = True

    for keyword in _REFERENCES:
        if keyword in schema:
            reference: dict[str, Any] = {keyword: schema.pop(keyword)}
            # The errors of a union's branches are never reported, and `if` does not collect them.
            then = {"if": reference, "else": False} if in_union else reference
            schema.setdefault("allOf", []).append({"if": {_STEP: True}, "then": then})


def _subschemas(schema: dict[str, Any]) -> Iterator[tuple[str, Any]]:
    for keyword, value in schema.items():
        if keyword in _SUBSCHEMA:
            yield keyword, value
        elif keyword in _SUBSCHEMA_LISTS and isinstance(value, list):
            yield from ((keyword, child) for child in value)
        elif keyword in _SUBSCHEMA_MAPS and isinstance(value, dict):
            yield from ((keyword, child) for child in value.values())


def _size(value: Any) -> int:
    """The number of values, plus one for every `_BYTES_PER_VALUE` of strings and names."""
    if isinstance(value, dict):
        return 1 + sum(len(name.encode()) // _BYTES_PER_VALUE + _size(member) for name, member in value.items())
    if isinstance(value, list):
        return 1 + sum(map(_size, value))
    return 1 + len(value.encode()) // _BYTES_PER_VALUE if isinstance(value, str) else 1


def _path_to(target: Any, value: Any) -> list[str | int] | None:
    if value is target:
        return []
    children = value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ()
    for name, child in children:
        if (rest := _path_to(target, child)) is not None:
            return [name, *rest]
    return None
