"""Finds NaN and the infinities in a Pydantic model, which by default writes them as null."""

import json
from functools import lru_cache
from math import isfinite
from typing import Any

from ._hints import field_name


def reject_lost_numbers(model: Any, text: str) -> None:
    """Raises `ValueError` if `text`, the model's JSON, has null where its serializers returned such a number."""
    kind = type(model)
    if "null" not in text or _asks_for_null(kind):
        return

    try:
        kept = _with_numbers(model)
        written = json.loads(text)
        members = _members(kept, written) or [("root", kept, written)]
        lost = [name for name, value, counterpart in members if _has_lost_number(value, counterpart)]
    except Exception:  # noqa: BLE001 (a failure of the check refuses nothing)
        return

    if lost:
        raise ValueError(
            f"{kind.__name__}.{field_name(lost[0])} has NaN or an infinity, which JSON cannot represent;"
            " check its calculation, or pass None")


def _asks_for_null(kind: type) -> bool:
    config = getattr(kind, "model_config", None) or getattr(kind, "__pydantic_config__", {})
    return bool(config.get("ser_json_inf_nan") == "null")


def _with_numbers(value: Any) -> Any:
    """Replaces the models in a value with their JSON values, in which these numbers are kept."""
    kind: Any = type(value)
    if hasattr(kind, "__pydantic_serializer__") and not _asks_for_null(kind):
        return _number_keeper(kind).to_python(value, mode="json", by_alias=True, warnings=False)
    if isinstance(value, dict):
        return {name: _with_numbers(member) for name, member in value.items()}
    if isinstance(value, list | tuple | set | frozenset):
        return [_with_numbers(member) for member in value]
    return value


@lru_cache(maxsize=1024)
def _number_keeper(model: Any) -> Any:
    """The model's own serializer, except that it keeps these numbers."""
    from pydantic_core import SchemaSerializer

    schema = _reaching_into_any(model.__pydantic_core_schema__)
    try:
        return SchemaSerializer(schema, {"ser_json_inf_nan": "constants"}, _use_prebuilt=False)
    except TypeError:  # a release without this private option still finds the numbers outside such models
        return SchemaSerializer(schema, {"ser_json_inf_nan": "constants"})


def _reaching_into_any(schema: Any) -> Any:
    """A copy of a core schema. In the original, a model in an `Any` field is written with its own settings."""
    if type(schema) is list:
        return [_reaching_into_any(member) for member in schema]
    if type(schema) is not dict:
        return schema
    if schema.get("type") == "any":
        return {"serialization": {"type": "function-plain", "function": _with_numbers}} | schema
    return {name: member if name == "keys_schema" else _reaching_into_any(member) for name, member in schema.items()}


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
