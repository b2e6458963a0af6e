"""Tells which members a contract's JSON Schema lists at each place of a payload."""

from collections.abc import Iterable, Iterator
from typing import Any
from urllib.parse import unquote


class Outline:
    """The subschemas that can apply to one place. Without any, nothing is known about it."""

    def __init__(self, root: Any, schemas: Iterable[Any]) -> None:
        self._root = root
        self._schemas: dict[int, dict[str, Any]] = {}
        self._is_open = False  # some payloads may have members that no subschema lists
        for schema in schemas:
            self._add(schema)

    @property
    def identity(self) -> frozenset[int]:
        return frozenset(self._schemas)

    def names(self) -> set[str] | None:
        """The listed members, or None if the schema lists none or expressly allows others."""
        names = {name for properties in self._values("properties") for name in properties}
        others = self._values("additionalProperties", "unevaluatedProperties", "patternProperties")
        if self._is_open or not names or any(other is not False for other in others):
            return None
        return names.union(*self._values("required"))

    def member(self, names: Iterable[str]) -> Outline:
        return self._below(listed[name] for listed in self._values("properties") for name in names if name in listed)

    def map_values(self) -> Outline:
        named = (schema for group in self._values("properties", "patternProperties") for schema in group.values())
        return self._below([*self._values("additionalProperties"), *named])

    def elements(self) -> Outline:
        return self._below([*self._values("items"), *(one for prefix in self._values("prefixItems") for one in prefix)])

    def _below(self, schemas: Iterable[Any]) -> Outline:
        return Outline(self._root, [] if self._is_open else schemas)

    def _values(self, *keywords: str) -> Iterator[Any]:
        return (schema[keyword] for schema in self._schemas.values() for keyword in keywords if keyword in schema)

    def _add(self, schema: Any) -> None:
        if not isinstance(schema, dict) or id(schema) in self._schemas:
            return
        self._schemas[id(schema)] = schema

        alternatives = [*schema.get("anyOf", ()), *schema.get("oneOf", ())]
        self._is_open |= "$dynamicRef" in schema or ("properties" not in schema and any(map(_is_free, alternatives)))
        conditional = [*map(schema.get, ("if", "then", "else")), *schema.get("dependentSchemas", {}).values()]
        for part in (*alternatives, *schema.get("allOf", ()), *conditional, self._target(schema.get("$ref"))):
            self._add(part)

    def _target(self, reference: str | None) -> Any:
        if reference is None:
            return None

        start, *steps = unquote(reference).split("/")
        target = self._root if start == "#" else None
        for step in steps:
            target = target.get(step.replace("~1", "/").replace("~0", "~")) if isinstance(target, dict) else None
        self._is_open |= target is None
        return target


def _is_free(schema: Any) -> bool:
    """Whether an alternative accepts any object."""
    return schema in (True, {}, {"type": "object"})
