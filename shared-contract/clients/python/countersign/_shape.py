"""Describes what a model reads from JSON, in one form for dataclasses and for Pydantic."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any


class Form(Enum):
    ANY = auto()  # keeps any JSON as it is
    SCALAR = auto()  # `kind` is the type
    CHOICE = auto()  # a `Literal` or an enum, with its `choices`
    ARRAY = auto()  # one part, for all its elements
    TUPLE = auto()  # one part for each element
    MAP = auto()  # the key and the value are its parts
    RECORD = auto()  # has `members`
    UNION = auto()  # one part for each alternative
    PYDANTIC = auto()  # Pydantic reads the model `kind`, whose content is the one part
    CONVERTED = auto()  # other code gets the JSON first, and passes its result to the part, if there is one
    UNREADABLE = auto()


@dataclass(eq=False)
class Shape:
    """A type. Shapes form cycles if the type is recursive."""

    form: Form
    kind: Any = None
    parts: list[Shape] = field(default_factory=list)
    members: list[Member] = field(default_factory=list)
    choices: list[Any] = field(default_factory=list)
    limits: dict[str, Any] = field(default_factory=dict)  # Pydantic's constraints on a scalar
    is_pydantic: bool = False
    is_tagged: bool = False  # a union with a discriminator

    @property
    def name(self) -> str:
        return str(getattr(self.kind, "__name__", self.kind))

    def alternatives(self) -> Iterator[Shape]:
        """The alternatives of a union and of the unions in it, or else this shape."""
        if self.form is Form.UNION:
            for part in self.parts:
                yield from part.alternatives()
        else:
            yield self

    def become(self, other: Shape) -> Shape:
        """Completes a shape that its own parts may already refer to."""
        vars(self).update(vars(other))
        return self


@dataclass(frozen=True)
class Member:
    """A field of a record."""

    name: str
    shape: Shape
    reads: tuple[str, ...]  # the names that it accepts in JSON
    writes: str | None  # the name that an append gives it, if that is known
    is_required: bool
    is_init: bool = True  # False for a dataclass field with init=False
    tag: object = None  # the constant default of such a field, which can tell a union's alternatives apart
