"""A received event, and how it is read from a webhook request or a Kafka record."""

import json
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from typing import Any, Protocol

from ._hints import body_hint, with_note
from ._record_metadata import HttpHeaders

_NO_PAYLOAD: Any = None


class InboxError(ValueError):
    """The event cannot be applied, and retrying will not help. Set it aside for an operator."""


class MalformedEvent(InboxError):
    """The record or request body is not an event in a known wire format."""


class KafkaMessage(Protocol):
    """The methods of `confluent_kafka.Message` that `Event.from_kafka` calls."""

    def value(self) -> Any: ...
    def headers(self) -> Any: ...
    def timestamp(self) -> tuple[int, int]: ...


class KafkaRecord(Protocol):
    """The fields of aiokafka's and kafka-python's `ConsumerRecord` that `Event.from_kafka` reads."""

    @property
    def value(self) -> Any: ...
    @property
    def headers(self) -> Any: ...
    @property
    def timestamp(self) -> int | None: ...


@dataclass(frozen=True)
class Event[Model = Any]:
    """A received event. Construct one yourself for a source other than a webhook or Kafka.

    The handler of an `EventType` gets an `Event[Model]`, whose payload is an instance of the model.
    """

    id: str
    content: bytes = field(repr=False)  # the bytes as received; a duplicate has the same
    tenant_id: str | None = field(default=None, repr=False)
    written_at: datetime | None = None  # the record's timestamp; without it, `TooOld` is never raised
    contract: str | None = None
    version: int | None = None
    aggregate_id: str | None = None
    payload: Model = field(default=_NO_PAYLOAD, repr=False)  # parsed JSON, or None for a tombstone record
    # Each of these is None if the record lacks it or has it in another syntax.
    correlation_id: str | None = field(default=None, repr=False, compare=False)
    causation_id: str | None = field(default=None, repr=False, compare=False)
    occurred_at: datetime | None = field(default=None, repr=False, compare=False)
    sequence: int | None = field(default=None, repr=False, compare=False)  # the aggregate's version
    event_index: int | None = field(default=None, repr=False, compare=False)  # orders events that share a sequence
    # From 1, plus one for each failure that counted. Only a subscription sends it.
    attempt: int | None = field(default=None, repr=False, compare=False, kw_only=True)
    traceparent: str | None = field(default=None, repr=False, compare=False, kw_only=True)  # W3C Trace Context
    tracestate: str | None = field(default=None, repr=False, compare=False, kw_only=True)
    # A set of handlers ignores such an event if it has no handler for the contract.
    is_from_kafka: bool = field(default=False, repr=False, compare=False, kw_only=True)

    @classmethod
    def from_webhook(cls, body: bytes | str, headers: HttpHeaders | None = None) -> Event:
        """Parses the raw body of a webhook request. Verify its signature first, or call `Inbox.handle_webhook`.

        The request's `headers` add the attempt, the trace context and `written_at`.
        Raises `MalformedEvent`, or `TypeError` for a body that is already parsed.
        """
        content = raw_body(body)
        named = {} if headers is None else {name.lower(): value for name, value in headers.items()}
        try:
            with _parsing("the request body is not an event envelope"):
                event = _from_envelope(content, _record_time(named.get("countersign-record-time")))
        except MalformedEvent as error:
            with_note(error, body_hint(content))
            raise

        return replace(event, attempt=_count(named.get("countersign-attempt")) or None, **_trace(named))

    @classmethod
    def from_kafka(cls, message: KafkaMessage | KafkaRecord) -> Event:
        """Parses a record in any wire format, or one from Debezium's outbox router.

        Raises `MalformedEvent`, or `TypeError` unless it is a record of confluent-kafka, aiokafka or kafka-python with
        its original value.
        """
        value, headers, millis = _unpack(message)

        with _parsing("the record needs a JSON value and an event id in a known wire format"):
            written_at = datetime.fromtimestamp(millis / 1000, UTC) if millis > 0 else None
            event = _from_record(value, headers, written_at)
            return replace(event, is_from_kafka=True, **(_trace(headers) or _trace(headers, "ce_")))


_HEADERS = ("id", "tenant-id", "contract-id", "payload-version", "aggregate-id",
            "correlation-id", "causation-id", "occurred-at", "aggregate-sequence", "event-index")
_ATTRIBUTES = ("id", "tenantid", "contractid", "payloadversion", "subject",
               "correlationid", "causationid", "time", "aggregatesequence", "eventindex")
_MEMBERS = ("eventId", "tenantId", "contractId", "payloadVersion", "aggregateId",
            "correlationId", "causationId", "occurredAt", "sequence", "eventIndex")
# `fromisoformat` also accepts other forms of ISO 8601, such as the hour 24.
_RFC_3339 = re.compile(r"\d{4}-\d\d-\d\dT(?!24)\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]\d\d:\d\d)", re.IGNORECASE)


def _unpack(message: Any) -> tuple[bytes, dict[str, str], int]:
    """A record's value, headers and timestamp in milliseconds. Only the caller's mistakes make it fail."""
    if not all(hasattr(message, name) for name in ("value", "headers", "timestamp")):
        raise TypeError(
            f"expected one record of confluent-kafka, aiokafka or kafka-python, not {type(message).__name__}")

    value, pairs, millis = message.value, message.headers, message.timestamp
    if callable(value):
        # confluent-kafka also reports errors as messages, with the error's text as their value.
        if hasattr(message, "error") and type(message.error()).__name__ == "KafkaError":
            raise TypeError("expected a record, not a consumer error; check message.error() first")
        value, pairs, millis = value(), pairs(), millis()[1]

    headers = {
        name: _raw(text, "header values", "pass the record unchanged").decode(errors="replace")
        for name, text in dict(pairs or ()).items() if text is not None}
    content = b"" if value is None else _raw(value, "the record's original value", "remove the value deserializer")
    return content, headers, int(millis or 0)


def raw_body(body: object) -> bytes:
    return _raw(body, "the raw request body", "read it before any JSON parsing")


def _raw(value: object, subject: str, fix: str) -> bytes:
    if isinstance(value, str):
        return value.encode(errors="surrogateescape")
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    raise TypeError(f"expected {subject} as bytes or str, not {type(value).__name__}; {fix}")


def _from_record(value: bytes, headers: dict[str, str], written_at: datetime | None) -> Event:
    if headers.get("content-type", "").startswith("application/cloudevents+json"):
        document = json.loads(value)
        return replace(_from_fields(document, _ATTRIBUTES, value, written_at, document.get("data")), **_trace(document))

    if "ce_id" in headers:
        names = tuple(f"ce_{name}" for name in _ATTRIBUTES)
    elif "id" in headers and ("aggregate-id" in headers or "contract-id" not in headers):
        names = _HEADERS
    else:
        return _from_envelope(value, written_at)
    return _from_fields(headers, names, value, written_at, json.loads(value) if value else None)


def _from_envelope(content: bytes, written_at: datetime | None) -> Event:
    envelope = json.loads(content)
    aggregate = envelope["aggregate"]
    members = {**envelope, "aggregateId": aggregate["id"], "sequence": aggregate.get("sequence"),
               "eventIndex": aggregate.get("eventIndex")}
    return _from_fields(members, _MEMBERS, content, written_at, envelope["payload"])


def _from_fields(
    fields: Mapping[str, Any], names: tuple[str, ...], content: bytes, written_at: datetime | None, payload: object,
) -> Event:
    event_id, tenant_id, contract, version, aggregate_id = map(fields.get, names[:5])
    correlation_id, causation_id, occurred_at, sequence, event_index = map(fields.get, names[5:])
    if not isinstance(event_id, str) or not isinstance(tenant_id, str | None):
        raise TypeError("ids must be strings")
    if isinstance(contract, dict | list) or isinstance(aggregate_id, dict | list):
        raise TypeError("the contract and the aggregate id must be scalars")
    version = None if version is None else int(version)
    return Event(
        event_id, content, tenant_id, written_at, contract, version, aggregate_id, payload,
        _string(correlation_id), _string(causation_id), rfc_3339_time(occurred_at), _count(sequence),
        _count(event_index))


def _trace(fields: Mapping[str, Any], prefix: str = "") -> dict[str, Any]:
    """An event's two trace fields, or neither."""
    parent, state = _string(fields.get(f"{prefix}traceparent")), _string(fields.get(f"{prefix}tracestate"))
    return {"traceparent": parent, "tracestate": state or None} if parent else {}


def _record_time(millis: str | None) -> datetime | None:
    with suppress(ValueError, OverflowError, OSError):
        if count := _count(millis):
            return datetime.fromtimestamp(count / 1000, UTC)
    return None


def _string(value: object) -> str | None:
    return value if isinstance(value, str) else None


def _count(value: object) -> int | None:
    return int(value) if isinstance(value, str | int) and re.fullmatch("[0-9]{1,18}", str(value)) else None


def rfc_3339_time(value: object) -> datetime | None:
    """The time, or None for a value in any other syntax."""
    if isinstance(value, str) and _RFC_3339.fullmatch(value):
        with suppress(ValueError):
            return datetime.fromisoformat(value.upper())
    return None


@contextmanager
def _parsing(problem: str) -> Iterator[None]:
    try:
        yield
    except (ValueError, KeyError, TypeError, AttributeError, OverflowError, RecursionError):
        raise MalformedEvent(problem) from None  # the parser's error may hold the payload
