"""Finds NaN and the infinities in a Pydantic model, which by default writes them as null."""

import json
from math import isfinite
from typing import Any

from ._hints import field_name


def reject_lost_numbers(model: Any, text: str) -> None:
    """Raises `ValueError` if `text`, the model's JSON, has null in place of such a number."""
    if "null" not in text or not hasattr(type(model), "__pydantic_serializer__"):
        return

    written = json.loads(text)
    dumped = model.__pydantic_serializer__.to_python(model, by_alias=True, warnings=False)
    for name, value, counterpart in _members(dumped, written) or [("root", dumped, written)]:
        if _has_lost_number(value, counterpart):
            raise ValueError(
                f"{type(model).__name__}.{field_name(name)} has NaN or an infinity, which JSON cannot represent;"
                " check its calculation, or pass None")


def _has_lost_number(value: object, written: object) -> bool:
    if isinstance(value, float):
        return written is None and not isfinite(value)
    return any(_has_lost_number(member, counterpart) for _, member, counterpart in _members(value, written))


def _members(value: object, written: object) -> list[tuple[object, object, object]]:
    """The name, the value and the JSON of each member. A custom serializer may have changed the shape."""
    if isinstance(value, dict) and isinstance(written, dict) and len(value) == len(written):
        return list(zip(value, value.values(), written.values(), strict=True))
    if isinstance(value, list | tuple | set | frozenset) and isinstance(written, list) and len(value) == len(written):
        return list(zip(range(len(value)), value, written, strict=True))
    return []
