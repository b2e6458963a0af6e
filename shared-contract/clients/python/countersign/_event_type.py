"""Binds a contract version to the application's own model."""

from dataclasses import dataclass, field
from typing import Generic, TypeVar

from ._annotations import is_model

# A type parameter would be inferred as covariant, and `append` would then accept the payload of another event type.
_Model = TypeVar("_Model")


@dataclass(frozen=True)
class EventType(Generic[_Model]):  # noqa: UP046
    """A contract version and the model of its payload: a dataclass, a Pydantic model, a `TypedDict` or the like.

    Pass it to `Outbox.append` in place of the contract's name, and use it as a key in a mapping of handlers.
    """

    contract: str
    model: type[_Model]
    version: int = field(default=1, kw_only=True)

    def __post_init__(self) -> None:
        if not isinstance(self.contract, str) or not is_model(self.model):
            raise TypeError(
                "an event type takes a contract's name, then a class: a dataclass, a Pydantic 2 model, a TypedDict or"
                " a NamedTuple")
        if type(self.version) is not int or self.version < 1:
            raise TypeError(f"{self.contract}: the version of an event type must be a positive integer")
