"""Finds the alternatives of a union that JSON cannot tell apart."""

from collections.abc import Iterator
from contextlib import suppress
from datetime import date, datetime, time
from decimal import Decimal
from enum import IntEnum
from itertools import combinations, product
from typing import is_typeddict
from uuid import UUID

from ._scalars import is_same_json, scalar_base, to_scalar, written
from ._shape import Form, Member, Shape

_WRITTEN_AS_TEXT = Decimal, UUID, datetime, date, time


class _Overlap(IntEnum):
    NONE = 0  # the two types never write the same JSON, or that is unknown
    HARMLESS = 1  # they read the JSON that both write as equal values
    AMBIGUOUS = 2


def ambiguous_pairs(union: Shape) -> Iterator[tuple[Shape, Shape]]:
    if not union.is_tagged:
        for first, second in combinations(union.alternatives(), 2):
            if _Comparison(union.is_pydantic).overlap(first, second) is _Overlap.AMBIGUOUS:
                yield first, second


class _Comparison:
    def __init__(self, is_pydantic: bool) -> None:
        self._is_pydantic = is_pydantic
        self._known: dict[tuple[Shape, Shape], _Overlap] = {}

    def overlap(self, first: Shape, second: Shape) -> _Overlap:
        if (first, second) not in self._known:
            self._known[first, second] = _Overlap.HARMLESS  # for recursive types
            self._known[first, second] = self._compare(_as_written(first), _as_written(second))
        return self._known[first, second]

    def _compare(self, first: Shape, second: Shape) -> _Overlap:
        match first.form, second.form:
            case (Form.UNION, _) | (_, Form.UNION):
                return max(self.overlap(*pair) for pair in product(first.alternatives(), second.alternatives()))
            case (Form.ANY, _) | (_, Form.ANY):
                return _Overlap.HARMLESS
            case Form.CONVERTED, Form.CONVERTED if first.parts and second.parts:
                return min(self.overlap(first.parts[0], second.parts[0]), _Overlap.HARMLESS)
            case Form.CONVERTED, Form.CONVERTED:
                return _Overlap.HARMLESS
            case Form.SCALAR | Form.CHOICE, Form.SCALAR | Form.CHOICE:
                return _compare_scalars(first, second)
            case Form.RECORD, Form.RECORD:
                return self._compare_records(first, second)
            case Form.MAP, Form.MAP:
                return _as_container(first, second, self.overlap(first.parts[1], second.parts[1]), can_be_empty=True)
            case Form.ARRAY, Form.ARRAY:
                return _as_container(first, second, self.overlap(first.parts[0], second.parts[0]), can_be_empty=True)
            case Form.ARRAY | Form.TUPLE, Form.ARRAY | Form.TUPLE:
                return self._compare_tuples(first, second)
        return _Overlap.NONE

    def _compare_tuples(self, first: Shape, second: Shape) -> _Overlap:
        length = max(len(first.parts), len(second.parts))
        left, right = (shape.parts * (length if shape.form is Form.ARRAY else 1) for shape in (first, second))
        if len(left) != len(right):
            return _Overlap.NONE
        return _as_container(first, second, _of_all(list(map(self.overlap, left, right, strict=True))))

    def _compare_records(self, first: Shape, second: Shape) -> _Overlap:
        """Pydantic takes the first alternative that reads all of the members, even if it has further fields."""
        readers = {name: member for member in first.members for name in member.reads}
        writers = {member.writes: member for member in second.members if member.writes}
        absent = [member for member in first.members if not writers.keys() & member.reads]
        if writers.keys() - readers.keys() or any(member.is_required or not self._is_pydantic for member in absent):
            return _Overlap.NONE

        members = [self._compare_members(readers[name], member) for name, member in writers.items()]
        return _as_container(first, second, _of_all(members))

    def _compare_members(self, first: Member, second: Member) -> _Overlap:
        has_tags = first.tag is not None and second.tag is not None and not self._is_pydantic
        if has_tags and not is_same_json(written(first.tag), written(second.tag)):
            return _Overlap.NONE
        return self.overlap(first.shape, second.shape)


def _as_written(shape: Shape) -> Shape:
    if shape.form is Form.PYDANTIC:
        return shape.parts[0]
    if shape.form is Form.RECORD and issubclass(shape.kind, tuple):
        return Shape(Form.TUPLE, shape.kind, [member.shape for member in shape.members])
    return shape


def _of_all(members: list[_Overlap]) -> _Overlap:
    return _Overlap.NONE if _Overlap.NONE in members else max(members, default=_Overlap.HARMLESS)


def _as_container(first: Shape, second: Shape, content: _Overlap, *, can_be_empty: bool = False) -> _Overlap:
    if content is _Overlap.NONE:
        return _Overlap.HARMLESS if can_be_empty else content

    kinds = {dict if is_typeddict(shape.kind) else shape.kind for shape in (first, second)}
    return content if len(kinds) == 1 else _Overlap.AMBIGUOUS


def _compare_scalars(first: Shape, second: Shape) -> _Overlap:
    if Form.CHOICE in (first.form, second.form):
        choices, other = (first.choices, second) if first.form is Form.CHOICE else (second.choices, first)
        return max((_compare_choice(choice, other) for choice in choices), default=_Overlap.NONE)

    left, right = scalar_base(first.kind), scalar_base(second.kind)
    if left is right:
        if first.limits and second.limits and first.limits != second.limits:
            return _Overlap.NONE
        return _Overlap.HARMLESS if first.kind is second.kind else _Overlap.AMBIGUOUS

    text, other_kind = (first, right) if left is str else (second, left)
    is_any_text = scalar_base(text.kind) is str and not text.limits
    return _Overlap.AMBIGUOUS if is_any_text and other_kind in _WRITTEN_AS_TEXT else _Overlap.NONE


def _compare_choice(choice: object, other: Shape) -> _Overlap:
    value = written(choice)
    readings = [reading for reading in other.choices if is_same_json(written(reading), value)]
    if other.form is Form.SCALAR:
        with suppress(ValueError, ArithmeticError):
            reading = to_scalar(scalar_base(other.kind) or other.kind, value)
            readings = [reading] if type(written(reading)) is type(value) else []

    if not readings:
        return _Overlap.NONE
    return _Overlap.HARMLESS if readings[0] == choice else _Overlap.AMBIGUOUS
