"""Finds the ways in which a model would fail to read its events, or read wrong values without an error."""

from collections.abc import Iterator
from typing import Any

from ._ambiguity import ambiguous_pairs
from ._annotations import shape_of
from ._outline import Outline
from ._shape import Form, Member, Shape

_KEYS = Form.ANY, Form.SCALAR, Form.CHOICE, Form.CONVERTED, Form.UNREADABLE


def model_findings(model: Any, schema: Any, *, is_schema_lost: bool) -> list[str]:
    """`schema` is the contract's JSON Schema, or None. With `is_schema_lost`, there may be one that was not read."""
    check = _Check(is_schema_lost)
    return list(dict.fromkeys(check.visit(shape_of(model), Outline(schema, [schema]), "payload")))


class _Check:
    def __init__(self, is_schema_lost: bool) -> None:
        self._is_schema_lost = is_schema_lost
        self._visited: set[tuple[Shape, frozenset[int]]] = set()

    def visit(self, shape: Shape, outline: Outline, path: str) -> Iterator[str]:
        if (shape, outline.identity) in self._visited:
            return
        self._visited.add((shape, outline.identity))

        match shape.form:
            case Form.UNREADABLE:
                yield (f"{path} has the type {shape.kind!r}, which cannot be read from JSON; change the type, or import"
                       " it at run time if it is undefined")
            case Form.PYDANTIC | Form.UNION:
                yield from _ambiguities(shape, path)
                for part in shape.parts:
                    yield from self.visit(part, outline, path)
            case Form.ARRAY | Form.TUPLE:
                for part in shape.parts:
                    yield from self.visit(part, outline.elements(), f"{path}/*")
            case Form.MAP:
                yield from self._map(shape, outline, path)
            case Form.RECORD:
                for member in shape.members:
                    yield from self._member(shape, member, outline, f"{path}/{member.name}")

    def _map(self, shape: Shape, outline: Outline, path: str) -> Iterator[str]:
        keys, values = shape.parts
        if any(key.form not in _KEYS for key in keys.alternatives()):
            yield f"{path} has keys that JSON cannot represent; use strings, numbers or enums"
        yield from self.visit(keys, outline.member([]), f"{path}/*")
        yield from self.visit(values, outline.map_values(), f"{path}/*")

    def _member(self, record: Shape, member: Member, outline: Outline, path: str) -> Iterator[str]:
        listed = outline.names()
        is_listed = listed is not None and not listed.isdisjoint(member.reads)

        if not member.is_init:
            is_sent = is_listed or (listed is None and not self._is_schema_lost)
            if record.is_pydantic and is_sent and member.writes and member.tag is None:
                yield (f"{path} has init=False, so Pydantic replaces its stored value; remove that option,"
                       " or use computed_field")
            return

        # A consumer's model may write other names than its contract has.
        is_write_read = member.writes is None or member.writes in member.reads
        is_consumers = listed is not None and is_listed and member.writes not in listed
        if not (is_write_read or is_consumers or self._is_schema_lost):
            yield f"{path} is written as {member.writes} but read as {member.reads[0]}; give the field one `alias`"
        elif listed is not None and not is_listed:
            yield (f"{path} reads the member {member.reads[0]}, but the contract lists only"
                   f" {', '.join(sorted(listed))}; correct the name, or remove the field")

        yield from self.visit(member.shape, outline.member(member.reads), path)


def _ambiguities(shape: Shape, path: str) -> Iterator[str]:
    for first, second in ambiguous_pairs(shape) if shape.form is Form.UNION else ():
        yield (f"{path} can be {first.name} or {second.name}, which JSON cannot tell apart; keep one of them,"
               " or give each model a field with its own Literal")
