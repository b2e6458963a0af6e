"""Derives a Pydantic model's shape from its core schema, which has its aliases and validators."""

from datetime import date, datetime, time
from decimal import Decimal
from types import NoneType
from typing import Any, Literal
from uuid import UUID

from ._shape import Form, Member, Shape

_SCALARS = {
    "none": NoneType, "bool": bool, "int": int, "float": float, "str": str, "decimal": Decimal, "uuid": UUID,
    "datetime": datetime, "date": date, "time": time,
}
_ARRAYS = {"list": list, "set": set, "frozenset": frozenset, "generator": list}
_LIMITS = "pattern", "min_length", "max_length", "gt", "ge", "lt", "le"
# The schemas that read JSON as an inner schema does, and that schema's key.
_WRAPPERS = {
    "default": "schema", "definitions": "schema", "function-after": "schema", "json-or-python": "json_schema",
    "lax-or-strict": "lax_schema",
}
_ANY = {"type": "any"}


def is_pydantic(model: object) -> bool:
    return hasattr(model, "__pydantic_validator__")


def pydantic_shape(model: Any) -> Shape:
    from pydantic import PydanticUserError

    try:
        schema = dict(model.__pydantic_core_schema__)
    except PydanticUserError:  # an annotation is undefined
        return Shape(Form.UNREADABLE, model)
    return Shape(Form.PYDANTIC, model, [_Builder(schema.get("definitions", [])).shape(schema, None)])


class _Builder:
    def __init__(self, definitions: list[Any]) -> None:
        self._definitions = {definition["ref"]: definition for definition in definitions}
        self._shapes: dict[str, Shape] = {}

    def shape(self, schema: Any, owner: Any) -> Shape:
        """`owner` is the schema of the class whose fields `schema` may hold."""
        match schema["type"]:
            case "definition-ref":
                return self._definition(schema["schema_ref"])
            case name if name in _WRAPPERS:
                return self.shape(schema[_WRAPPERS[name]], owner)
            case "function-before" | "function-wrap":
                return Shape(Form.CONVERTED, parts=[self.shape(schema["schema"], owner)])
            case "model" | "dataclass":
                content = self.shape(schema["schema"], schema)
                return Shape(Form.CONVERTED, parts=[content]) if schema.get("custom_init") else content
            case "model-fields" | "dataclass-args":
                return self._record(schema, owner)
            case "typed-dict":
                return self._record(schema, schema)
            case "nullable":
                return Shape(Form.UNION, parts=[self.shape(schema["schema"], None), Shape(Form.SCALAR, NoneType)])
            case "union":
                choices = [choice[0] if isinstance(choice, tuple) else choice for choice in schema["choices"]]
                return Shape(Form.UNION, parts=self._all(*choices), is_pydantic=True)
            case "tagged-union":
                return Shape(Form.UNION, parts=self._all(*schema["choices"].values()), is_tagged=True)
        return self._collection(schema) or _leaf(schema)

    def _all(self, *schemas: Any) -> list[Shape]:
        return [self.shape(schema or _ANY, None) for schema in schemas]

    def _definition(self, reference: str) -> Shape:
        if reference not in self._shapes:
            self._shapes[reference] = shape = Shape(Form.ANY)
            shape.become(self.shape(self._definitions[reference], None))
        return self._shapes[reference]

    def _collection(self, schema: Any) -> Shape | None:
        match schema["type"], schema.get("variadic_item_index"):
            case "dict", _:
                return Shape(Form.MAP, dict, self._all(schema.get("keys_schema"), schema.get("values_schema")))
            case "tuple", None:
                return Shape(Form.TUPLE, tuple, self._all(*schema["items_schema"]))
            case "tuple", 0:
                return Shape(Form.ARRAY, tuple, self._all(schema["items_schema"][0]))
            case name, _ if name in _ARRAYS:
                return Shape(Form.ARRAY, _ARRAYS[name], self._all(schema.get("items_schema")))
        return None

    def _record(self, schema: Any, owner: Any) -> Shape:
        fields = schema["fields"]
        named = fields.items() if isinstance(fields, dict) else [(field["name"], field) for field in fields]

        members = []
        for name, field in named:
            is_written = not (field.get("serialization_exclude") or field.get("init_only") or "serialization" in owner)
            is_init = field.get("init", True)
            members.append(Member(
                name, self.shape(field["schema"], None),
                reads=_read_names(name, field.get("validation_alias"), owner.get("config", {})),
                writes=field.get("serialization_alias", name) if is_written else None,
                is_required=is_init and field.get("required", field["schema"]["type"] != "default"),
                is_init=is_init, tag=None if is_init else field["schema"].get("default")))
        return Shape(Form.RECORD, owner.get("cls", dict), members=members, is_pydantic=True)


def _leaf(schema: Any) -> Shape:
    match schema["type"]:
        case "any":
            return Shape(Form.ANY)
        case "literal":
            return Shape(Form.CHOICE, Literal, choices=schema["expected"])
        case "enum":
            return Shape(Form.CHOICE, schema["cls"], choices=schema["members"])
        case "is-instance":
            return Shape(Form.UNREADABLE, schema["cls"])
        case name if name in _SCALARS:
            return Shape(Form.SCALAR, _SCALARS[name], limits={key: schema[key] for key in _LIMITS if key in schema})
    return Shape(Form.CONVERTED)


def _read_names(name: str, alias: Any, config: Any) -> tuple[str, ...]:
    """An alias is a name, a path or a list of paths. A path starts with a member of this record."""
    if alias is None or config.get("validate_by_alias") is False:
        return (name,)

    paths = [[alias]] if isinstance(alias, str) else alias if isinstance(alias[0], list) else [alias]
    return *(path[0] for path in paths), *([name] if config.get("validate_by_name") else [])
