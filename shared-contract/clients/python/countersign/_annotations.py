"""Derives a model's shape from its annotations."""

import collections
from annotationlib import Format
from collections import abc
from dataclasses import MISSING, InitVar, fields, is_dataclass
from enum import Enum
from functools import lru_cache
from types import NoneType, get_original_bases
from typing import (
    Annotated,
    Any,
    Final,
    Literal,
    LiteralString,
    NewType,
    TypeAliasType,
    TypeVar,
    Union,
    get_args,
    get_origin,
    get_type_hints,
    is_typeddict,
)

from ._pydantic_shapes import is_pydantic, pydantic_shape
from ._scalars import scalar_base
from ._shape import Form, Member, Shape

# For each collection, the type of its value.
_ARRAYS = {
    list: list, abc.Sequence: list, abc.MutableSequence: list, abc.Collection: list, abc.Iterable: list, tuple: tuple,
    set: set, abc.Set: set, abc.MutableSet: set, frozenset: frozenset, collections.deque: collections.deque,
}
_MAPS = {
    dict: dict, abc.Mapping: dict, abc.MutableMapping: dict, frozendict: frozendict,
    collections.OrderedDict: collections.OrderedDict,
}


def is_model(model: object) -> bool:
    """Whether an event type can have this model."""
    kind = get_origin(model) or model
    return isinstance(kind, type) and (is_pydantic(kind) or _is_record(kind))


@lru_cache(maxsize=1024)
def shape_of(model: Any) -> Shape:
    return _Builder().shape(model)


class _Builder:
    def __init__(self) -> None:
        self._named: list[tuple[object, Shape]] = []  # a list, because `Annotated` may hold unhashable values

    def shape(self, annotation: Any) -> Shape:
        kind, arguments = get_origin(annotation) or annotation, get_args(annotation)
        if kind in (Any, object):
            return Shape(Form.ANY)
        if kind in (Annotated, Final):
            return self.shape(arguments[0] if arguments else Any)
        if isinstance(kind, NewType):
            return self.shape(kind.__supertype__)
        if isinstance(kind, TypeVar):
            return self.shape(kind.__default__ if kind.has_default() else kind.__bound__ or Any)

        if kind is Union:
            return Shape(Form.UNION, parts=[self.shape(alternative) for alternative in arguments])
        if kind is Literal:
            return Shape(Form.CHOICE, Literal, choices=list(arguments))
        if isinstance(kind, TypeAliasType):
            return self._once(annotation, lambda: self._aliased(kind, arguments))

        kind = NoneType if kind is None else str if kind is LiteralString else kind
        return self._class(annotation, kind, arguments) if isinstance(kind, type) else Shape(Form.UNREADABLE, kind)

    def _class(self, annotation: Any, kind: type, arguments: tuple[Any, ...]) -> Shape:
        if is_pydantic(kind):
            return pydantic_shape(kind)
        if issubclass(kind, Enum):
            return Shape(Form.CHOICE, kind, choices=list(kind))
        if _is_record(kind):
            return self._once(annotation, lambda: Shape(Form.RECORD, kind, members=self._members(kind, arguments)))
        if scalar_base(kind):
            return Shape(Form.SCALAR, kind)

        if kind is tuple and arguments and arguments[-1] is not ...:
            return Shape(Form.TUPLE, tuple, [self.shape(element) for element in arguments])
        if kind in _ARRAYS:
            return Shape(Form.ARRAY, _ARRAYS[kind], [self.shape(arguments[0] if arguments else Any)])
        if kind in _MAPS:
            return Shape(Form.MAP, _MAPS[kind], [self.shape(part) for part in arguments or (Any, Any)])
        return Shape(Form.UNREADABLE, kind)

    def _once(self, annotation: object, build: abc.Callable[[], Shape]) -> Shape:
        """Builds the shape of a type that may refer to itself."""
        for known, shape in self._named:
            if known == annotation:
                return shape

        self._named.append((annotation, shape := Shape(Form.ANY)))
        return shape.become(build())

    def _aliased(self, alias: TypeAliasType, arguments: tuple[Any, ...]) -> Shape:
        try:
            value = alias.__value__
        except NameError:
            return Shape(Form.UNREADABLE, alias)
        return self.shape(_substituted(value, dict(zip(alias.__type_params__, arguments, strict=False))))

    def _members(self, record: Any, arguments: tuple[Any, ...]) -> list[Member]:
        hints = _hints(record, arguments)
        if not is_dataclass(record):
            optional = record.__optional_keys__ if is_typeddict(record) else record._field_defaults
            names = hints if is_typeddict(record) else record._fields
            return [
                Member(name, self.shape(hints.get(name, Any)), (name,), name, name not in optional) for name in names]

        members = []
        for field in fields(record):
            is_required = field.init and field.default is MISSING and field.default_factory is MISSING
            tag = field.default if not field.init and isinstance(field.default, str | Enum) else None
            shape = self.shape(hints[field.name])
            members.append(Member(field.name, shape, (field.name,), field.name, is_required, field.init, tag))

        return members + [
            Member(name, self.shape(hint.type), (name,), None, True) for name, hint in hints.items()
            if isinstance(hint, InitVar) and not hasattr(record, name)]


def _is_record(kind: Any) -> bool:
    is_named_tuple = isinstance(kind, type) and issubclass(kind, tuple) and hasattr(kind, "_fields")
    return is_named_tuple or is_dataclass(kind) or is_typeddict(kind)


def _hints(record: Any, arguments: tuple[Any, ...]) -> dict[str, Any]:
    """The types of a record's fields, with the arguments of its own type parameters and of its base classes'."""
    bindings = dict(zip(getattr(record, "__parameters__", ()), arguments, strict=False))
    declared = get_type_hints(record, format=Format.FORWARDREF)
    hints = {name: _substituted(hint, bindings) for name, hint in declared.items()}

    for base in reversed(get_original_bases(record)):
        if _is_record(kind := get_origin(base) or base):
            inherited = _hints(kind, tuple(_substituted(argument, bindings) for argument in get_args(base)))
            hints |= {
                name: inherited[name] for name, hint in get_type_hints(kind, format=Format.FORWARDREF).items()
                if declared.get(name) == hint}
    return hints


def _substituted(annotation: Any, bindings: dict[Any, Any]) -> Any:
    if isinstance(annotation, TypeVar):
        return bindings.get(annotation, annotation)
    if bindings and get_origin(annotation) and (parameters := getattr(annotation, "__parameters__", ())):
        return annotation[tuple(bindings.get(parameter, parameter) for parameter in parameters)]
    return annotation
