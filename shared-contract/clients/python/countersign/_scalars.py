"""Converts JSON's scalars to Python's, without rounding a number that the target type can hold."""

import json
from collections.abc import Callable
from datetime import date, datetime, time
from decimal import Decimal
from enum import Enum
from math import isfinite
from types import NoneType
from typing import Any
from uuid import UUID

from ._event import rfc_3339_time
from ._payload_writer import _to_json

_MAX_DIGITS = 4300  # as in `int(text)`


class Number(float):
    """A JSON number with a fraction or an exponent, and its exact value."""

    exact: Decimal

    def __init__(self, text: str) -> None:
        self.exact = Decimal(text)


def exact(number: float) -> Decimal:
    return number.exact if isinstance(number, Number) else Decimal(str(number))


def is_rounded(number: float) -> bool:
    """Whether a `float` would lose some of the number's digits."""
    return Decimal(repr(float(exact(number)))) != exact(number)


def without_exact_numbers(value: Any) -> Any:
    """The value as `json.loads` returns it by default."""
    if isinstance(value, dict):
        return {name: without_exact_numbers(member) for name, member in value.items()}
    if isinstance(value, list):
        return [without_exact_numbers(element) for element in value]
    return float(value) if isinstance(value, Number) else value


def scalar_base(kind: type) -> type | None:
    """The supported scalar type that `kind` is, or extends."""
    if kind in _CONVERSIONS:
        return kind
    return next((base for base in (str, int, float, Decimal) if issubclass(kind, base)), None)


def to_scalar(kind: type, value: Any) -> Any:
    """Raises `ValueError` or `ArithmeticError`, whose messages may quote the value."""
    json_types, convert = _CONVERSIONS[scalar_base(kind)]
    require((float if isinstance(value, Number) else type(value)) in json_types)
    return convert(value) if kind in _CONVERSIONS else kind(convert(value))


def to_choice(choices: list[Any], value: object) -> Any:
    """The choice that is written as `value`. Raises `ValueError`."""
    for choice in choices:
        if is_same_json(written(choice), value):
            return choice
    raise ValueError


def written(value: object) -> Any:
    """The JSON of a scalar or an enum's member, as an append writes it. Other values stay as they are."""
    value = value.value if isinstance(value, Enum) else value
    try:
        return value if isinstance(value, str | int | None) else json.loads(_to_json(value))
    except TypeError:
        return value


def is_same_json(left: object, right: object) -> bool:
    return left == right and isinstance(left, bool) == isinstance(right, bool)


def require(fits: bool) -> None:
    if not fits:
        raise ValueError


def _integer(number: float) -> int:
    """JSON Schema counts 2.0 as an integer."""
    if isinstance(number, int):
        return number

    value = exact(number)
    require(value.is_finite() and value.adjusted() < _MAX_DIGITS and value == value.to_integral_value())
    return int(value)


def _float(number: float) -> float:
    require(isfinite(number))
    return float(number)


def _decimal(value: str | float) -> Decimal:
    number = Decimal(value) if isinstance(value, str) else exact(value)
    require(number.is_finite())
    return number


# For each scalar type, the JSON types that it accepts and its conversion.
_CONVERSIONS: dict[Any, tuple[tuple[type, ...], Callable[[Any], object]]] = {
    NoneType: ((NoneType,), lambda value: value),
    bool: ((bool,), bool),
    str: ((str,), str),
    int: ((int, float), _integer),
    float: ((int, float), _float),
    Decimal: ((str, int, float), _decimal),
    UUID: ((str,), UUID),
    datetime: ((str,), lambda text: rfc_3339_time(text) or datetime.fromisoformat(text)),
    date: ((str,), date.fromisoformat),
    time: ((str,), lambda text: time.fromisoformat(text.upper())),
}
