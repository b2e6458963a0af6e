"""Turns parsed JSON into a Pydantic model or a dataclass. An error names fields and types, and never a value."""

import json
from collections import abc
from contextlib import suppress
from dataclasses import MISSING, fields, is_dataclass
from datetime import date, datetime, time
from decimal import Decimal
from enum import Enum
from functools import cache
from types import NoneType
from typing import Any, Literal, Union, get_args, get_origin, get_type_hints
from uuid import UUID

from ._event import rfc_3339_time
from ._hints import field_name

_MAX_FINDINGS = 20
_ARRAYS = {list: list, abc.Sequence: list, tuple: tuple, set: set, abc.Set: set, frozenset: frozenset}
# For each scalar type, the JSON types that it accepts and its conversion.
_SCALARS: dict[Any, tuple[tuple[type, ...], abc.Callable[[Any], object]]] = {
    NoneType: ((NoneType,), lambda value: value),
    bool: ((bool,), bool),
    str: ((str,), str),
    int: ((int,), int),
    float: ((int, float), float),
    Decimal: ((str, int, float), lambda value: _finite(Decimal(str(value)))),
    UUID: ((str,), UUID),
    datetime: ((str,), lambda text: rfc_3339_time(text) or datetime.fromisoformat(text)),
    date: ((str,), date.fromisoformat),
    time: ((str,), time.fromisoformat),
}

_type_hints = cache(get_type_hints)


class Mismatch(Exception):
    """The payload does not fit the model."""


def is_model(model: object) -> bool:
    """Whether `parse_payload` takes the class."""
    return isinstance(model, type) and (_is_pydantic(model) or is_dataclass(model))


def parse_payload(model: type, payload: object) -> Any:
    """An instance of the model. Raises `Mismatch`, or `TypeError` for a field's type that JSON cannot fill."""
    try:
        return _parse(model, payload, "payload")
    except RecursionError:
        raise Mismatch("payload: is nested too deeply") from None


def _parse(annotation: Any, value: Any, path: str) -> Any:
    kind, arguments = get_origin(annotation) or annotation, get_args(annotation)
    if kind in (Any, object):
        return value
    if kind is Union:
        return _parse_union(arguments, value, path)
    if _is_pydantic(kind):
        return _parse_pydantic(kind, value, path)
    # A `NewType`, or the alias of a `type` statement.
    if aliased := getattr(kind, "__supertype__", None) or getattr(kind, "__value__", None):
        return _parse(aliased, value, path)

    # JSON Schema counts 2.0 as an integer.
    if kind is int and isinstance(value, float) and value.is_integer():
        value = int(value)

    with suppress(ValueError, ArithmeticError):  # their messages may quote the value
        return _construct(kind, arguments, value, path)
    raise Mismatch(f"{path}: expected {getattr(kind, '__name__', kind)}")


def _construct(kind: Any, arguments: tuple[Any, ...], value: Any, path: str) -> Any:
    """Raises `ValueError` if the value itself does not fit, and `Mismatch` if one of its members does not."""
    if kind in _SCALARS:
        json_types, convert = _SCALARS[kind]
        _require(type(value) in json_types)
        return convert(value)
    if kind is Literal:
        choices = [(type(choice), choice) for choice in (getattr(choice, "value", choice) for choice in arguments)]
        return arguments[choices.index((type(value), value))]
    if isinstance(kind, type) and issubclass(kind, Enum):
        return kind(value)

    if kind in _ARRAYS:
        _require(isinstance(value, list))
        is_fixed = kind is tuple and arguments and arguments[-1] is not ...
        types = arguments if is_fixed else (arguments[:1] or (Any,)) * len(value)
        items = enumerate(zip(types, value, strict=True))
        return _ARRAYS[kind](_parse(annotation, item, f"{path}/{index}") for index, (annotation, item) in items)
    if kind in (dict, abc.Mapping):
        _require(isinstance(value, dict))
        key_type, member_type = arguments or (Any, Any)
        place = f"{path}/*"
        return {
            _parse(key_type, int(key) if key_type is int else key, place): _parse(member_type, member, place)
            for key, member in value.items()}
    if is_model(kind):
        _require(isinstance(value, dict))
        return kind(**_dataclass_arguments(kind, value, path))

    raise TypeError(f"{path} has the type {kind!r}, which cannot be read from JSON; change it, or use a Pydantic model")


def _dataclass_arguments(model: Any, value: dict[str, Any], path: str) -> dict[str, Any]:
    """It ignores unknown members, so that a producer can add a field first."""
    arguments = {}
    for field in fields(model):
        if field.init and field.name in value:
            arguments[field.name] = _parse(_type_hints(model)[field.name], value[field.name], f"{path}/{field.name}")
        elif field.init and field.default is MISSING and field.default_factory is MISSING:
            raise Mismatch(f"{path}/{field.name}: missing")
    return arguments


def _parse_union(alternatives: tuple[Any, ...], value: Any, path: str) -> Any:
    if value is None and NoneType in alternatives:
        return None
    candidates = [alternative for alternative in alternatives if alternative is not NoneType]
    if len(candidates) == 1:
        return _parse(candidates[0], value, path)

    def known_members(candidate: Any) -> int:
        names = getattr(candidate, "__dataclass_fields__", None) or getattr(candidate, "model_fields", ())
        return sum(name in value for name in names) if isinstance(value, dict) else 0

    # A model with fewer fields would fit too, and drop the other members.
    for candidate in sorted(candidates, key=known_members, reverse=True):
        with suppress(Mismatch):
            return _parse(candidate, value, path)
    raise Mismatch(f"{path}: matches no type of the union")


def _parse_pydantic(model: Any, value: object, path: str) -> Any:
    from pydantic import ValidationError

    # Only in JSON mode does a strict model accept a string for a time or a UUID.
    validate = getattr(model, "model_validate_json", None) or model.__pydantic_validator__.validate_json
    try:
        return validate(json.dumps(value))
    except ValidationError as error:
        findings = []
        for finding in error.errors()[:_MAX_FINDINGS]:
            steps = [str(step) if isinstance(step, int) else field_name(step) for step in finding["loc"]]
            findings.append(f"{'/'.join([path, *steps])}: {finding['type']}")
        raise Mismatch(", ".join(findings)) from None


def _is_pydantic(model: object) -> bool:
    return hasattr(model, "__pydantic_validator__")


def _finite(number: Decimal) -> Decimal:
    _require(number.is_finite())
    return number


def _require(fits: bool) -> None:
    if not fits:
        raise ValueError
