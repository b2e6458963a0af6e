"""Continues an event's trace, in its handler's span and in the events that it causes.

OpenTelemetry is used only if the application has imported it, and its errors are ignored.
"""

import re
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

from ._event import Event
from ._verdicts import RetryLater, verdict_of


def active_context() -> tuple[str, str] | None:
    """The `traceparent` and `tracestate` of the active span, if there is one."""
    if trace := sys.modules.get("opentelemetry.trace"):
        with suppress(Exception):
            span = trace.get_current_span().get_span_context()
            if span.is_valid:
                traceparent = f"00-{span.trace_id:032x}-{span.span_id:016x}-{span.trace_flags:02x}"
                return traceparent, span.trace_state.to_header()
    return None


def context_to_continue(event: Event) -> dict[str, str]:
    """The event's W3C headers. It is empty if the event has no trace, or the active span already continues it."""
    trace_id, active = _trace_id(event.traceparent), active_context()
    if trace_id is None or (active and _trace_id(active[0]) == trace_id):
        return {}

    headers = {"traceparent": event.traceparent, "tracestate": event.tracestate}
    return {name: value for name, value in headers.items() if value}


@contextmanager
def consumer_span(subscription: str, event: Event) -> Iterator[None]:
    """Runs the block in a span. The span gets an error's type, but not its message, which may quote the payload."""
    scope, span = ExitStack(), None
    if trace := sys.modules.get("opentelemetry.trace"):
        with suppress(Exception):
            span = scope.enter_context(_start_span(trace, subscription, event))

    try:
        yield
    except BaseException as error:
        with suppress(Exception):
            if trace and span and not isinstance(verdict_of(error), RetryLater):
                span.set_attribute("error.type", type(error).__qualname__)
                span.set_status(trace.StatusCode.ERROR)
        raise
    finally:
        with suppress(Exception):
            scope.close()


def _start_span(trace: Any, subscription: str, event: Event) -> Any:
    from opentelemetry.context import get_current
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

    parent = TraceContextTextMapPropagator().extract(context_to_continue(event), get_current())
    attributes = {
        "messaging.system": "countersign",
        "messaging.operation.type": "process",
        "messaging.operation.name": "process",
        "messaging.destination.subscription.name": subscription,
        "messaging.message.id": event.id,
    }
    if event.correlation_id:
        attributes["messaging.message.conversation_id"] = event.correlation_id

    tracer = trace.get_tracer("countersign")
    return tracer.start_as_current_span(f"process {subscription}", parent, trace.SpanKind.CONSUMER, attributes)


def _trace_id(traceparent: str | None) -> str | None:
    parts = re.match(r"\s*[0-9a-f]{2}-(?!0{32})([0-9a-f]{32})-[0-9a-f]{16}-[0-9a-f]{2}", traceparent or "")
    return parts[1] if parts else None
