"""Runs an event's handler in its span, and finishes the work that it returns."""

from inspect import isawaitable
from typing import Any

from ._event import Event
from ._fence import fenced
from ._handlers import HandlerSet
from ._returned_work import finish, finish_async
from ._side_writes import rejecting_side_writes, rejecting_side_writes_async
from ._tracing import consumer_span


class Invoker:
    """The handlers of one subscription or inbox."""

    def __init__(self, subscription: str, handlers: object) -> None:
        self.subscription = subscription
        self.handlers = HandlerSet(handlers)

    def inside(self, connection: Any, event: Event) -> None:
        """Call it in the guarded transaction of `connection`."""
        with consumer_span(self.subscription, event), rejecting_side_writes(connection):
            finish(connection, self.handlers.call(event, connection))

    async def inside_async(self, connection: Any, event: Event) -> None:
        with consumer_span(self.subscription, event):
            async with fenced(connection) as argument, rejecting_side_writes_async(connection):
                await finish_async(argument, await self.handlers.call(event, argument))

    def outside(self, event: Event) -> None:
        with consumer_span(self.subscription, event):
            finish(None, self.handlers.call(event))

    async def outside_async(self, event: Event) -> None:
        """A synchronous handler has done its work when it returns, so refusing it then would repeat that work."""
        with consumer_span(self.subscription, event):
            result = self.handlers.call(event)
            await finish_async(None, await result if isawaitable(result) else result)
