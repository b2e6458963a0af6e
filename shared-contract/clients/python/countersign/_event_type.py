"""Binds a contract version to the application's own model."""

from dataclasses import dataclass, field
from typing import Generic, TypeVar

from ._models import is_model

# A type parameter would be inferred as covariant, and `append` would then accept the payload of another event type.
_Model = TypeVar("_Model")


@dataclass(frozen=True)
class EventType(Generic[_Model]):  # noqa: UP046
    """A contract version and the Pydantic model or dataclass of its payload.

    Pass it to `Outbox.append` in place of the contract's name, and use it as a key in a mapping of handlers.
    """

    contract: str
    model: type[_Model]
    version: int = field(default=1, kw_only=True)

    def __post_init__(self) -> None:
        if not isinstance(self.contract, str) or not is_model(self.model):
            raise TypeError("an event type takes a contract's name, then a Pydantic 2 model class or a dataclass")
        if type(self.version) is not int or self.version < 1:
            raise TypeError(f"{self.contract}: the version of an event type must be a positive integer")
