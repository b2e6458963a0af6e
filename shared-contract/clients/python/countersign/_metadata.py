"""Prepares the metadata that comes from the application's request."""

import re
import sys
from contextlib import suppress


def trace_context(traceparent: object, tracestate: object) -> tuple[str | None, str | None]:
    """The W3C headers to send. Without a `traceparent`, the active OpenTelemetry span supplies the missing ones."""
    # No span can be active unless the application has imported the API.
    if traceparent is None and (trace := sys.modules.get("opentelemetry.trace")):
        with suppress(Exception):  # tracing must not fail the business transaction
            span = trace.get_current_span().get_span_context()
            if span.is_valid:
                traceparent = f"00-{span.trace_id:032x}-{span.span_id:016x}-{span.trace_flags:02x}"
                tracestate = span.trace_state.to_header() if tracestate is None else tracestate
    return _trace_header(traceparent), _trace_header(tracestate)


def request_id(value: object) -> object:
    """Replaces the characters that PostgreSQL cannot receive. The database then normalizes or rejects the id."""
    return re.sub(r"[\0\ud800-\udfff]", "\ufffd", value) if isinstance(value, str) else value


def _trace_header(value: object) -> str | None:
    """Drops a trace header that the driver might not send. The database normalizes the others."""
    text = value.decode("latin-1") if isinstance(value, bytes) else value  # as ASGI and Kafka clients give headers
    return text if isinstance(text, str) and re.fullmatch(r"[\t -~]*", text) else None
