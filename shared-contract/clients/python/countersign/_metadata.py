"""Prepares the metadata that comes from the application's request, or from the event that it is handling."""

import re
from hashlib import sha256

from ._event import Event
from ._tracing import active_context


def trace_context(traceparent: object, tracestate: object) -> tuple[str | None, str | None]:
    """The W3C headers to send. Without a `traceparent`, the active OpenTelemetry span supplies the missing ones."""
    if traceparent is None and (active := active_context()):
        traceparent, tracestate = active[0], active[1] if tracestate is None else tracestate
    return _trace_header(traceparent), _trace_header(tracestate)


def request_id(value: object) -> object:
    """Replaces the characters that PostgreSQL cannot receive. The database then normalizes or rejects the id."""
    return re.sub(r"[\0\ud800-\udfff]", "\ufffd", value) if isinstance(value, str) else value


def inherited_options(cause: Event) -> dict[str, str]:
    """The options of an event that `cause` has caused. A tenant is never normalized, which would make it another."""
    ids = {"correlation_id": _normalized(cause.correlation_id or cause.id), "causation_id": _normalized(cause.id)}
    return {**ids, "tenant_id": cause.tenant_id} if cause.tenant_id else ids


def _normalized(given: str) -> str:
    """Does what `countersign.normalize_request_id` does, which a strict outbox does not call."""
    text = str(request_id(given))
    if re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9._:-]{0,127}", text):
        return text
    prefix = re.sub(r"[^A-Za-z0-9._:-]", "_", text[:64])
    return f"{prefix}-{sha256(text.encode()).hexdigest()[:16]}".lstrip("._:-")


def _trace_header(value: object) -> str | None:
    """Drops a trace header that the driver might not send. The database normalizes the others."""
    text = value.decode("latin-1") if isinstance(value, bytes) else value  # as ASGI and Kafka clients give headers
    return text if isinstance(text, str) and re.fullmatch(r"[\t -~]*", text) else None
