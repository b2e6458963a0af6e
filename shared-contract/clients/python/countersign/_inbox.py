"""Deduplicates received events in the consumer's own transaction."""

import json
import re
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from datetime import datetime, timedelta, timezone
from typing import Any, Protocol, TypeVar

from ._fence import fenced
from ._guard import pin_session, run_guarded, run_guarded_async
from ._hints import body_hint, with_note
from ._returned_work import finish, finish_async
from ._transactions import AsyncHandle, Handle, detail, is_statement_error, run, run_async, sqlstate, to_boolean

_Sync = TypeVar("_Sync", bound=Handle)
_Async = TypeVar("_Async", bound=AsyncHandle)

_RECEIVE = (
    "SELECT countersign.receive_in_transaction(%s::text, %s::text, %s::bytea, %s::text, %s::timestamptz, %s::interval)")


class InboxError(ValueError):
    """The event cannot be applied, and retrying will not help. Set it aside for an operator."""


class MalformedEvent(InboxError):
    """The record or request body is not an event in a known wire format."""


class IdentityCollision(InboxError):
    """The event id was already received with different content."""


class TooOld(InboxError):
    """The event is older than the inbox's retention, so it may already have been applied."""


def is_permanent_failure(error: BaseException) -> bool:
    """Whether an error from parsing or handling an event means that it can never be applied.

    That is so for an `InboxError`, when PostgreSQL rejected a statement's data (SQLSTATE class 22 or 23), and for text
    that it cannot store. Dead-letter such an event, and retry after any other error, such as a failed login.
    """
    if isinstance(error, InboxError):
        return True
    if is_statement_error(error):
        return str(sqlstate(error)).startswith(("22", "23"))

    while error.__cause__:
        error = error.__cause__
    # The drivers reject an unpaired surrogate, and psycopg a NUL, before the server can.
    if isinstance(error, UnicodeEncodeError):
        return error.reason == "surrogates not allowed"
    return "cannot contain NUL (0x00)" in str(error)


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
class Event:
    """A received event. Construct one yourself for a source other than a webhook or Kafka."""

    id: str
    content: bytes = field(repr=False)  # the bytes as received; a duplicate has the same
    tenant_id: str | None = field(default=None, repr=False)
    written_at: datetime | None = None  # the record's timestamp; without it, `TooOld` is never raised
    contract: str | None = None
    version: int | None = None
    aggregate_id: str | None = None
    payload: Any = field(default=None, repr=False)  # parsed JSON, or None for a tombstone record
    # Each of these is None if the record lacks it or has it in another syntax.
    correlation_id: str | None = field(default=None, repr=False, compare=False)
    causation_id: str | None = field(default=None, repr=False, compare=False)
    occurred_at: datetime | None = field(default=None, repr=False, compare=False)
    sequence: int | None = field(default=None, repr=False, compare=False)  # the aggregate's version
    event_index: int | None = field(default=None, repr=False, compare=False)  # orders events that share a sequence

    @classmethod
    def from_webhook(cls, body: bytes | str) -> "Event":
        """Parses the raw body of a webhook request. Verify its signature first.

        Raises `MalformedEvent`, or `TypeError` for a body that is already parsed.
        """
        content = _raw(body, "the raw request body", "read it before any JSON parsing")
        try:
            with _parsing("the request body is not an event envelope"):
                return _from_envelope(content, None)
        except MalformedEvent as error:
            with_note(error, body_hint(content))
            raise

    @classmethod
    def from_kafka(cls, message: KafkaMessage | KafkaRecord) -> "Event":
        """Parses a record in any wire format, or one from Debezium's outbox router.

        Raises `MalformedEvent`, or `TypeError` unless it is a record of confluent-kafka, aiokafka or kafka-python with
        its original value.
        """
        value, headers, millis = _unpack(message)

        with _parsing("the record needs a JSON value and an event id in a known wire format"):
            written_at = datetime.fromtimestamp(millis / 1000, timezone.utc) if millis > 0 else None
            if headers.get("content-type", "").startswith("application/cloudevents+json"):
                document = json.loads(value)
                return _from_fields(document, _ATTRIBUTES, value, written_at, document.get("data"))

            if "ce_id" in headers:
                names = tuple(f"ce_{name}" for name in _ATTRIBUTES)
            elif "id" in headers and ("aggregate-id" in headers or "contract-id" not in headers):
                names = _HEADERS
            else:
                return _from_envelope(value, written_at)
            return _from_fields(headers, names, value, written_at, json.loads(value) if value else None)


class Inbox:
    """The events that one consumer has applied. It is thread-safe, and purges receipts older than `retention`."""

    def __init__(self, consumer: str, *, retention: timedelta = timedelta(days=60)) -> None:
        self._consumer = consumer
        self._retention = retention

    def handle(self, connection: _Sync, event: Event, handler: Callable[[_Sync, Event], object]) -> bool:
        """Begins a transaction, records the event, calls the handler unless it is a duplicate, and commits.

        Acknowledge the event only after this returns: True if it was applied now, and False for a duplicate.
        Raises the handler's own error, an `InboxError`, `AlreadyInTransaction`, `TransactionEnded` or
        `TransactionAborted`.
        """
        connection = pin_session(connection)

        def apply() -> bool:
            if is_new := self.receive(connection, event):
                finish(connection, handler(connection, event))
            return is_new

        return run_guarded(connection, apply)

    async def handle_async(
        self, connection: _Async, event: Event, handler: Callable[[_Async, Event], Awaitable[object]],
    ) -> bool:
        """`handle` on a SQLAlchemy `AsyncSession` or `AsyncConnection`, or an asyncpg or psycopg 3 connection."""
        connection = pin_session(connection)

        async def apply() -> bool:
            if is_new := await self.receive_async(connection, event):
                async with fenced(connection) as argument:
                    await finish_async(argument, await handler(argument, event))
            return is_new

        return await run_guarded_async(connection, apply)

    def receive(self, connection: Handle, event: Event) -> bool:
        """Records the event in the transaction. Returns True if you must apply it, and False for a duplicate.

        Takes the same handles as `Outbox.append`. Raises an `InboxError`, after which the transaction cannot commit.
        Prefer `handle`, which also checks that the transaction commits.
        """
        return to_boolean(run(connection, lambda: self._statement(event), lambda error: _translate(error, event)))

    async def receive_async(self, connection: AsyncHandle, event: Event) -> bool:
        """`receive` on the handles of `Outbox.append_async`."""
        return to_boolean(
            await run_async(connection, lambda: self._statement(event), lambda error: _translate(error, event)))

    def _statement(self, event: Event) -> tuple[str, list[Any]]:
        if re.search(r"[\0\ud800-\udfff]", event.id + (event.tenant_id or "")):
            raise MalformedEvent("the event id or tenant id contains a NUL character or an unpaired surrogate")
        return (
            _RECEIVE,
            [self._consumer, event.id, event.content, event.tenant_id, event.written_at, self._retention],
        )


_HEADERS = ("id", "tenant-id", "contract-id", "payload-version", "aggregate-id",
            "correlation-id", "causation-id", "occurred-at", "aggregate-sequence", "event-index")
_ATTRIBUTES = ("id", "tenantid", "contractid", "payloadversion", "subject",
               "correlationid", "causationid", "time", "aggregatesequence", "eventindex")
_MEMBERS = ("eventId", "tenantId", "contractId", "payloadVersion", "aggregateId",
            "correlationId", "causationId", "occurredAt", "sequence", "eventIndex")
_RFC_3339 = re.compile(r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.(\d+))?(?:Z|([+-]\d\d:\d\d))", re.IGNORECASE)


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


def _raw(value: object, subject: str, fix: str) -> bytes:
    if isinstance(value, str):
        return value.encode(errors="surrogateescape")
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    raise TypeError(f"expected {subject} as bytes or str, not {type(value).__name__}; {fix}")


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
        _string(correlation_id), _string(causation_id), _time(occurred_at), _count(sequence), _count(event_index))


def _string(value: object) -> str | None:
    return value if isinstance(value, str) else None


def _count(value: object) -> int | None:
    return int(value) if isinstance(value, str | int) and re.fullmatch("[0-9]{1,18}", str(value)) else None


def _time(value: object) -> datetime | None:
    if parts := _RFC_3339.fullmatch(_string(value) or ""):
        with suppress(ValueError):  # Python 3.10 reads neither Z nor every length of fraction
            return datetime.fromisoformat(f"{parts[1]}.{parts[2] or '':0<6.6}{parts[3] or '+00:00'}")
    return None


@contextmanager
def _parsing(problem: str) -> Iterator[None]:
    try:
        yield
    except (ValueError, KeyError, TypeError, AttributeError, OverflowError, RecursionError):
        raise MalformedEvent(problem) from None  # the parser's error may hold the payload


def _translate(error: BaseException, event: Event) -> Exception | None:
    match sqlstate(error):
        case "CS001":
            # A wrong consumer name or retention fails every event, so it must not look like a poison message.
            misconfigured = "consumer:" in detail(error) or "retention:" in detail(error)
            return (ValueError if misconfigured else MalformedEvent)(f"cannot record the event: {detail(error)}")

        case "CS020":
            return IdentityCollision(
                f"event {event.id!r} was already received with different content: check its producer")
        case "CS021":
            return TooOld(
                f"event {event.id!r} is older than the inbox's retention and may already have been applied;"
                " to apply it anyway, set written_at to None")
    return None
