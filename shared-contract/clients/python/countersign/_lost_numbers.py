"""Finds NaN and the infinities in a Pydantic model, which by default writes them as null."""

import json
from functools import lru_cache
from math import isfinite
from typing import Any

from ._hints import field_name


def reject_lost_numbers(model: Any, text: str) -> None:
    """Raises `ValueError` if `text`, the model's JSON, has null where its serializers returned such a number."""
    kind: Any = type(model)
    config = getattr(kind, "model_config", None) or getattr(kind, "__pydantic_config__", {})
    if "null" not in text or config.get("ser_json_inf_nan") == "null":
        return

    try:
        kept = _number_keeper(kind).to_python(model, mode="json", by_alias=True, warnings=False)
        written = json.loads(text)
        members = _members(kept, written) or [("root", kept, written)]
        lost = [name for name, value, counterpart in members if _has_lost_number(value, counterpart)]
    except Exception:  # noqa: BLE001 (a failure of the check refuses nothing)
        return

    if lost:
        raise ValueError(
            f"{kind.__name__}.{field_name(lost[0])} has NaN or an infinity, which JSON cannot represent;"
            " check its calculation, or pass None")


@lru_cache(maxsize=1024)
def _number_keeper(model: Any) -> Any:
    """The model's own serializer, except that it keeps these numbers."""
    from pydantic_core import SchemaSerializer

    return SchemaSerializer(model.__pydantic_core_schema__, {"ser_json_inf_nan": "constants"})


def _has_lost_number(value: object, written: object) -> bool:
    if isinstance(value, float):
        return written is None and not isfinite(value)
    return any(_has_lost_number(member, counterpart) for _, member, counterpart in _members(value, written))


def _members(value: object, written: object) -> list[tuple[object, object, object]]:
    """The name, the value and the JSON of each member. An override of `model_dump_json` may have changed the shape."""
    if isinstance(value, dict) and isinstance(written, dict):
        return [(name, member, written[name]) for name, member in value.items() if name in written]
    if isinstance(value, list) and isinstance(written, list) and len(value) == len(written):
        return list(zip(range(len(value)), value, written, strict=True))
    return []
