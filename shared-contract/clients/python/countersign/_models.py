"""Turns parsed JSON into a model. An error names fields and types, and never a value."""

import json
from contextlib import suppress
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from types import NoneType
from typing import Any

from ._annotations import shape_of
from ._hints import field_name
from ._scalars import Number, is_rounded, require, scalar_base, to_choice, to_scalar, without_exact_numbers
from ._shape import Form, Shape
from ._unions import Ranking

_MAX_FINDINGS = 20
_UNCONVERTED = frozenset({str, int, bool, NoneType})


class Mismatch(Exception):
    """The payload does not fit the model."""


class _Unreadable(TypeError):
    """The model has a type that JSON cannot fill."""


def parse_payload(model: Any, payload: object, content: bytes = b"") -> Any:
    """An instance of the model. Raises `Mismatch`, or `TypeError` for a field's type that JSON cannot fill.

    If `content` is the record or request that the payload came from, numbers are read from its digits.
    """
    try:
        shape = shape_of(model)
        exact = _with_exact_numbers(payload, content) if _digits_matter(shape, payload) else payload
        return _Reader(has_exact_numbers=exact is not payload).read(shape, exact, "payload")
    except RecursionError:
        raise Mismatch("payload: is nested too deeply") from None


def _digits_matter(shape: Shape, payload: object) -> bool:
    """Whether the result may depend on digits that a `float` has lost. Recovering them takes a second parse."""
    try:
        return _reads_fractions_exactly(shape) or not _has_only_fractions(payload)
    except RecursionError:
        return True


@lru_cache(maxsize=1024)
def _reads_fractions_exactly(model: Shape) -> bool:
    """A `Decimal` does, and so does the choice among a union's alternatives."""
    pending, seen = [model], {model}
    while pending:
        shape = pending.pop()
        is_decimal = shape.form is Form.SCALAR and scalar_base(shape.kind) is Decimal
        if is_decimal or sum(alternative.kind is not NoneType for alternative in shape.alternatives()) > 1:
            return True

        inner = {*shape.parts, *(member.shape for member in shape.members)} - seen
        seen |= inner
        pending += inner
    return False


def _has_only_fractions(value: Any) -> bool:
    """Whether this is plain JSON in which no `float` can be a rounded integer, as a whole or infinite one can."""
    kind = type(value)
    if kind is not dict and kind is not list:
        return value % 1 > 0 if kind is float else kind in _UNCONVERTED

    for member in value.values() if kind is dict else value:
        if type(member) not in _UNCONVERTED and not _has_only_fractions(member):
            return False
    return True


def _with_exact_numbers(payload: object, content: bytes) -> object:
    """The application may have built or changed the payload, so only an equal part of the content replaces it."""
    with suppress(ValueError, ArithmeticError, TypeError, RecursionError):
        document = json.loads(content, parse_float=Number)
        members = [document.get("payload"), document.get("data")] if isinstance(document, dict) else []
        text = repr(payload)  # `==` would take True for 1
        return next((part for part in (*members, document) if repr(part) == text), payload)
    return payload


class _Reader:
    """Reads one payload."""

    def __init__(self, *, has_exact_numbers: bool) -> None:
        self._has_exact_numbers = has_exact_numbers
        self._ranking = Ranking()

    def read(self, shape: Shape, value: Any, path: str) -> Any:
        if type(value) is shape.kind and shape.kind in _UNCONVERTED and shape.form is Form.SCALAR:
            return value

        match shape.form:
            case Form.ANY:
                return without_exact_numbers(value)
            case Form.UNION:
                return self._union(shape, value, path)
            case Form.PYDANTIC:
                rewritten = self._for_pydantic(shape, value) if self._has_exact_numbers else value
                return _validate(shape.kind, json.dumps(rewritten), path)
            case Form.UNREADABLE:
                raise _Unreadable(
                    f"{path} has the type {shape.kind!r}, which cannot be read from JSON;"
                    " change it, or use a Pydantic model")

        try:
            return self._construct(shape, value, path)
        except (ValueError, ArithmeticError):
            pass  # their messages may quote the value
        raise Mismatch(f"{path}: expected {shape.name}")

    def _construct(self, shape: Shape, value: Any, path: str) -> Any:
        """Raises `ValueError` if the value itself does not fit, and `Mismatch` if one of its members does not."""
        match shape.form, value:
            case Form.SCALAR, _:
                return to_scalar(shape.kind, value)
            case Form.CHOICE, _:
                return _choose(shape, value)
            case Form.ARRAY | Form.TUPLE, list():
                parts = shape.parts * len(value) if shape.form is Form.ARRAY else shape.parts
                elements = enumerate(zip(parts, value, strict=True))
                return shape.kind(self.read(part, element, f"{path}/{index}") for index, (part, element) in elements)
            case Form.MAP, dict():
                (keys, members), place = shape.parts, f"{path}/*"
                return shape.kind({
                    self._key(keys, key, place): self.read(members, member, place) for key, member in value.items()})
            case Form.RECORD, dict():
                return self._record(shape, value, path)
            case Form.RECORD, list() if issubclass(shape.kind, tuple):
                require(len(value) <= len(shape.members))
                return self._record(shape, dict(zip(shape.kind._fields, value, strict=False)), path)
        raise ValueError

    def _key(self, shape: Shape, key: str, path: str) -> Any:
        """JSON writes a key that is a number, a boolean or None as text."""
        with suppress(Mismatch):
            return self.read(shape, key, path)

        self._has_exact_numbers = True
        for parse in (int, lambda text: json.loads(text, parse_float=Number)):
            with suppress(ValueError):
                return self.read(shape, parse(key), path)
        return self.read(shape, key, path)

    def _record(self, shape: Shape, value: dict[str, Any], path: str) -> Any:
        """It ignores unknown members, so that a producer can add a field first."""
        arguments, stored = {}, {}
        for member in shape.members:
            place = f"{path}/{member.name}"
            if member.name in value and member.is_init:
                arguments[member.name] = self.read(member.shape, value[member.name], place)
            elif member.name in value:
                with suppress(_Unreadable):  # the model computes such a field itself
                    stored[member.name] = self.read(member.shape, value[member.name], place)
            elif member.is_required:
                raise Mismatch(f"{place}: missing")

        record = shape.kind(**arguments)
        for name, member_value in stored.items():
            with suppress(AttributeError):  # a property without a setter
                object.__setattr__(record, name, member_value)
        return record

    def _union(self, union: Shape, value: Any, path: str) -> Any:
        alternatives = list(union.alternatives())
        candidates = [alternative for alternative in alternatives if alternative.kind is not NoneType]
        if value is None and len(candidates) < len(alternatives):
            return None
        if len(candidates) == 1:
            return self.read(candidates[0], value, path)

        for candidate in self._ranking.best_first(candidates, value):
            with suppress(Mismatch):
                return self.read(candidate, value, path)
        raise Mismatch(f"{path}: matches no type of the union")

    def _for_pydantic(self, shape: Shape, value: Any) -> Any:
        """Pydantic rounds a fraction to a double first. This rewrites such numbers where the field can be exact."""
        match shape.form, value:
            case Form.SCALAR, Number() if shape.kind is Decimal and is_rounded(value):
                return str(value.exact)
            case Form.SCALAR, Number() if shape.kind is int:
                with suppress(ValueError):
                    return to_scalar(int, value)
            case Form.UNION | Form.PYDANTIC | Form.CONVERTED, Number() | list() | dict() if shape.parts:
                parts = self._ranking.best_first(shape.parts, value) if len(shape.parts) > 1 else shape.parts
                return self._for_pydantic(parts[0], value)
            case Form.ARRAY, list():
                return [self._for_pydantic(shape.parts[0], element) for element in value]
            case Form.TUPLE, list() if len(value) == len(shape.parts):
                return list(map(self._for_pydantic, shape.parts, value, strict=True))
            case Form.MAP, dict():
                return {key: self._for_pydantic(shape.parts[1], member) for key, member in value.items()}
            case Form.RECORD, dict():
                return value | {
                    name: self._for_pydantic(member.shape, value[name])
                    for member in shape.members for name in member.reads if name in value}
        return value


def _choose(shape: Shape, value: object) -> Any:
    """An enum also has flags in combination, and its `_missing_` hook."""
    if isinstance(shape.kind, type) and issubclass(shape.kind, Enum):
        with suppress(ValueError):
            return shape.kind(without_exact_numbers(value))
    return to_choice(shape.choices, value)


def _validate(model: Any, text: str, path: str) -> Any:
    from pydantic import ValidationError

    # Only in JSON mode does a strict model accept a string for a time or a UUID.
    validate = getattr(model, "model_validate_json", None) or model.__pydantic_validator__.validate_json
    try:
        return validate(text)
    except ValidationError as error:
        findings = []
        for finding in error.errors()[:_MAX_FINDINGS]:
            steps = [str(step) if isinstance(step, int) else field_name(step) for step in finding["loc"]]
            findings.append(f"{'/'.join([path, *steps])}: {finding['type']}")
        raise Mismatch(", ".join(findings)) from None
