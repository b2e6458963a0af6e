"""Finds the alternative of a union that wrote a JSON value, without running any of the application's code."""

from collections.abc import Iterable
from datetime import datetime
from decimal import Decimal
from typing import Any

from ._event import rfc_3339_time
from ._scalars import is_rounded, is_same_json, scalar_base, to_choice, to_scalar, written
from ._shape import Form, Shape

# A score adds these up. Each outweighs any number of the later ones.
_MISFIT, _OTHER_TAG, _KNOWN_MEMBER, _INEXACT = -(1 << 96), -(1 << 64), 1 << 32, -1


class Ranking:
    """For one payload. It remembers its scores, because recursive unions would otherwise take exponential time."""

    def __init__(self) -> None:
        self._scores: dict[tuple[Shape, int], tuple[int, object]] = {}

    def best_first(self, alternatives: Iterable[Shape], value: object) -> list[Shape]:
        """Alternatives that fit equally well keep their order."""
        return sorted(alternatives, key=lambda alternative: -self._score(alternative, value))

    def _score(self, shape: Shape, value: Any) -> int:
        key = shape, id(value)
        if key not in self._scores:
            self._scores[key] = self._measure(shape, value), value  # the reference keeps the id unique
        return self._scores[key][0]

    def _measure(self, shape: Shape, value: Any) -> int:
        match shape.form, value:
            case Form.SCALAR | Form.CHOICE, _:
                return _scalar_score(shape, value)
            case Form.UNION | Form.PYDANTIC | Form.CONVERTED | Form.ANY, _:
                return max((self._score(part, value) for part in shape.parts), default=_INEXACT)
            case Form.ARRAY, list():
                return sum(self._score(shape.parts[0], element) for element in value)
            case Form.TUPLE, list() if len(value) == len(shape.parts):
                return sum(map(self._score, shape.parts, value, strict=True))
            case Form.MAP, dict():
                return sum(self._score(shape.parts[1], member) for member in value.values()) + _INEXACT
            case Form.RECORD, dict():
                return self._record_score(shape, value)
            case Form.RECORD, list() if issubclass(shape.kind, tuple) and len(value) <= len(shape.members):
                return self._record_score(shape, dict(zip(shape.kind._fields, value, strict=False)))
        return _MISFIT

    def _record_score(self, record: Shape, value: dict[str, Any]) -> int:
        """A record with fewer fields would fit too, and drop the other members."""
        score = 0
        for member in record.members:
            name = next((name for name in member.reads if name in value), None)
            if name is None:
                score += _MISFIT if member.is_required else _INEXACT
            elif member.tag is not None and not is_same_json(written(member.tag), value[name]):
                score += _OTHER_TAG
            else:
                score += _KNOWN_MEMBER + self._score(member.shape, value[name])
        return score


def _scalar_score(shape: Shape, value: Any) -> int:
    try:
        if shape.form is Form.CHOICE:
            to_choice(shape.choices, value)
            return 0
        kind = scalar_base(shape.kind) or shape.kind
        parsed = to_scalar(kind, value)
    except (ValueError, ArithmeticError):
        return _MISFIT

    if kind is float and is_rounded(value):
        return 2 * _INEXACT
    if kind in (int, float):
        is_exact = isinstance(value, kind)
    elif kind is datetime:
        is_exact = bool(rfc_3339_time(value)) or parsed.isoformat() == value
    else:
        is_exact = (kind is not Decimal or "e" not in str(value).lower()) and written(parsed) == value
    return 0 if is_exact else _INEXACT
