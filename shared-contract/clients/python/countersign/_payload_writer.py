"""Serializes a payload that is a mapping, a dataclass or a Pydantic model."""

import json
from collections.abc import Mapping
from dataclasses import fields, is_dataclass
from datetime import date, time
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID

from ._lost_numbers import reject_lost_numbers


def _pydantic_json(value: Any) -> str | None:
    """The JSON of a Pydantic model or dataclass. It uses aliases, as Pydantic's schemas do."""
    if hasattr(type(value), "model_dump_json"):
        text = str(value.model_dump_json(by_alias=True))
    elif hasattr(type(value), "__pydantic_serializer__"):
        text = str(value.__pydantic_serializer__.to_json(value, by_alias=True), "utf-8")
    else:
        return None

    reject_lost_numbers(value, text)
    return text


def _plain(value: object) -> object:
    """Stand-ins for what JSON has no type for; a decimal keeps its digits."""
    if isinstance(value, Decimal):
        return format(value, "f")  # never 0E-8
    if isinstance(value, UUID):
        return str(value)
    if isinstance(value, (date, time)):
        return value.isoformat()
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, (set, frozenset)):
        return list(value)

    if isinstance(value, Mapping):
        return dict(value)
    if text := _pydantic_json(value):
        return json.loads(text)
    if is_dataclass(value):
        return {field.name: getattr(value, field.name) for field in fields(value)}
    raise TypeError(f"{type(value).__name__} is not JSON serializable")


_to_json = json.JSONEncoder(default=_plain, ensure_ascii=False, separators=(",", ":")).encode
