"""Support for an application's tests: outboxes that need no database, test databases, workflows and webhooks."""

import json
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from os import PathLike
from typing import Any, Unpack
from unittest.mock import patch
from uuid import uuid4

from . import (
    _ARGUMENTS,
    _KEYED_ARGUMENTS,
    _REQUIRED,
    _SCHEDULE_ARGUMENTS,
    AsyncHandle,
    Event,
    EventType,
    Handle,
    Id,
    NewEvent,
    Options,
    Outbox,
    Payload,
    _by_name,
    _pydantic_json,
    _tenant_to_cancel,
    _text,
    _to_json,
)
from ._contracts import contract_text, contracts_directory
from ._test_events import TooManyEvents, run_handlers, run_handlers_async
from ._transactions import Prepare, require_atomic_block, run, run_async, sqlstate
from ._webhook import signature, signing_keys

__all__ = [
    "RecordedEvent", "RecordingOutbox", "TooManyEvents", "prepare_database", "prepare_database_async", "recording",
    "run_handlers", "run_handlers_async", "signed_webhook",
]


@dataclass(frozen=True)
class RecordedEvent:
    """An accepted append. `payload` is the parsed JSON that consumers would receive."""

    id: str
    contract: str
    aggregate_id: str
    sequence: int | None
    payload: Any
    options: Options
    deliver_at: datetime | None = None  # set for a scheduled event
    key: str | None = None  # set for an event that was scheduled by key


class RecordingOutbox(Outbox):
    """Validates payloads as `Outbox` does and collects them in `events`. It ignores the connection.

    The database's own checks do not run: id syntax, payload size, duplicates and the tenant policy.
    """

    def __init__(self, contracts: str | PathLike[str], *, newest_version: bool = False) -> None:
        super().__init__(contracts, newest_version=newest_version)
        self.events: list[RecordedEvent] = []

    def check_contracts(self, connection: object) -> None:
        """Does nothing."""

    async def check_contracts_async(self, connection: object) -> None:
        """Does nothing."""

    def append[P: Payload](
        self, connection: object, contract: str | EventType[P], aggregate_id: Id, sequence: int | None = None,
        payload: P = _REQUIRED, **options: Unpack[Options],
    ) -> str:
        """Records the event and returns its id. Raises `Refused`."""
        self._check_handle(connection)
        event = NewEvent(contract, aggregate_id, sequence, payload, **options)
        return self._record(event, _by_name(_ARGUMENTS, self._call(event))["payload"])

    async def append_async[P: Payload](
        self, connection: object, contract: str | EventType[P], aggregate_id: Id, sequence: int | None = None,
        payload: P = _REQUIRED, **options: Unpack[Options],
    ) -> str:
        """The same as `append`."""
        return self.append(connection, contract, aggregate_id, sequence, payload, **options)

    def append_many(self, connection: object, events: Iterable[NewEvent]) -> list[str]:
        """Records all the events and returns their ids, or raises `Refused` and records none."""
        self._check_handle(connection)
        batch: list[NewEvent] = []
        text = _by_name(("events",), self._call_many(events, batch))["events"]
        return [self._record(event, sent["payload"]) for event, sent in zip(batch, json.loads(text), strict=True)]

    async def append_many_async(self, connection: object, events: Iterable[NewEvent]) -> list[str]:
        """The same as `append_many`."""
        return self.append_many(connection, events)

    def schedule[P: Payload](
        self, connection: object, deliver_at: datetime, contract: str | EventType[P], aggregate_id: Id,
        payload: P, **options: Unpack[Options],
    ) -> str:
        """Records the event with its `deliver_at` and returns its id. Raises `Refused`."""
        self._check_handle(connection)
        event = NewEvent(contract, aggregate_id, None, payload, **options)
        text = _by_name(_SCHEDULE_ARGUMENTS, self._schedule_call(deliver_at, event))["payload"]
        return self._record(event, text, deliver_at)

    async def schedule_async[P: Payload](
        self, connection: object, deliver_at: datetime, contract: str | EventType[P], aggregate_id: Id,
        payload: P, **options: Unpack[Options],
    ) -> str:
        """The same as `schedule`."""
        return self.schedule(connection, deliver_at, contract, aggregate_id, payload, **options)

    def cancel_scheduled(
        self, connection: object, event_id: Id, *, tenant_id: Id | None = None, caused_by: Event | None = None,
    ) -> bool:
        """Removes a scheduled event from `events`, and returns whether it was there."""
        self._check_handle(connection)
        return self._remove(_tenant_to_cancel(tenant_id, caused_by), lambda event: event.id == str(event_id))

    async def cancel_scheduled_async(
        self, connection: object, event_id: Id, *, tenant_id: Id | None = None, caused_by: Event | None = None,
    ) -> bool:
        """The same as `cancel_scheduled`."""
        return self.cancel_scheduled(connection, event_id, tenant_id=tenant_id, caused_by=caused_by)

    def schedule_by_key[P: Payload](
        self, connection: object, key: Id, deliver_at: datetime, contract: str | EventType[P],
        aggregate_id: Id, payload: P, **options: Unpack[Options],
    ) -> str:
        """Records the event in place of the tenant's event with this `key`, and returns its id. Raises `Refused`."""
        self._check_handle(connection)
        event = NewEvent(contract, aggregate_id, None, payload, **options)
        text = _by_name(_KEYED_ARGUMENTS, self._keyed_call(key, deliver_at, event))["payload"]
        self._remove(event.options.get("tenant_id"), lambda earlier: earlier.key == str(key))
        return self._record(event, text, deliver_at, str(key))

    async def schedule_by_key_async[P: Payload](
        self, connection: object, key: Id, deliver_at: datetime, contract: str | EventType[P],
        aggregate_id: Id, payload: P, **options: Unpack[Options],
    ) -> str:
        """The same as `schedule_by_key`."""
        return self.schedule_by_key(connection, key, deliver_at, contract, aggregate_id, payload, **options)

    def cancel_by_key(
        self, connection: object, key: Id, *, tenant_id: Id | None = None, caused_by: Event | None = None,
    ) -> bool:
        """Removes the event with this tenant and `key` from `events`, and returns whether it was there."""
        self._check_handle(connection)
        return self._remove(_tenant_to_cancel(tenant_id, caused_by), lambda event: event.key == str(key))

    async def cancel_by_key_async(
        self, connection: object, key: Id, *, tenant_id: Id | None = None, caused_by: Event | None = None,
    ) -> bool:
        """The same as `cancel_by_key`."""
        return self.cancel_by_key(connection, key, tenant_id=tenant_id, caused_by=caused_by)

    def _check_handle(self, connection: object) -> None:
        pass

    def _remove(self, tenant_id: Id | None, matches: Callable[[RecordedEvent], bool]) -> bool:
        for event in self.events:
            if event.deliver_at and _scope(event.options.get("tenant_id")) == _scope(tenant_id) and matches(event):
                self.events.remove(event)
                return True
        return False

    def _record(self, event: NewEvent, payload: str, deliver_at: datetime | None = None, key: str | None = None) -> str:
        event_id = str(uuid4() if event.options.get("event_id") is None else event.options["event_id"])
        self.events.append(RecordedEvent(
            event_id, event.contract, str(event.aggregate_id), event.sequence, json.loads(payload), event.options,
            deliver_at, key))
        return event_id


def _scope(tenant_id: Id | None) -> str:
    return "system" if tenant_id is None else str(tenant_id)


class _Recorder(RecordingOutbox):
    def __init__(self, outbox: Outbox) -> None:
        self._schemas, self._default_versions = outbox._schemas, outbox._default_versions
        self.events = []

    def _check_handle(self, connection: object) -> None:
        if hasattr(connection, "in_atomic_block"):
            require_atomic_block(connection)


@contextmanager
def recording(outbox: Outbox) -> Iterator[list[RecordedEvent]]:
    """Makes the application's own `outbox` record its appends, as a `RecordingOutbox` does, and yields the events.

    It suits tests on SQLite. A Django connection must still be in an atomic block.
    """
    recorder = _Recorder(outbox)
    names = (
        "append", "append_many", "schedule", "cancel_scheduled", "schedule_by_key", "cancel_by_key", "check_contracts")
    methods = [name + suffix for name in names for suffix in ("", "_async")]
    with patch.multiple(outbox, **{name: getattr(recorder, name) for name in methods}):
        yield recorder.events


def prepare_database(connection: Handle, contracts: str | PathLike[str] | None = None) -> None:
    """Deletes a migrated test database's events and receipts, and publishes the contracts that it lacks.

    Call it in a transaction, as the schema's owner. The first call marks an empty database for tests. It raises
    `ValueError` for an unmarked database that has events or receipts, and for one on which a relay has run.
    Destinations get default settings, because the profile is not read. A receiver needs no contracts.
    """
    run(connection, _prepare_statement(contracts), _prepare_error)


async def prepare_database_async(connection: AsyncHandle, contracts: str | PathLike[str] | None = None) -> None:
    """`prepare_database` on the handles of `Outbox.append_async`."""
    await run_async(connection, _prepare_statement(contracts), _prepare_error)


def _prepare_statement(contracts: str | PathLike[str] | None) -> Prepare:
    paths = () if contracts is None else contracts_directory(contracts).iterdir()
    files = {file.name: contract_text(file) for file in paths if file.name.endswith((".schema.json", ".toml"))}
    return lambda: ("SELECT countersign.prepare_test_database(%s::text::json)", [json.dumps(files)])


def _prepare_error(error: BaseException) -> Exception | None:
    return ValueError(str(error).splitlines()[0]) if sqlstate(error) == "CS001" else None


def signed_webhook(secret: str, event: NewEvent) -> tuple[bytes, dict[str, str]]:
    """The body and headers with which a subscription would post the event. The payload is not validated.

    `secret` is the subscription's. Post the result twice to test a redelivery.
    """
    keys = signing_keys(secret)
    if unknown := event.options.keys() - Options.__annotations__.keys():
        raise TypeError(f"no such option: {', '.join(sorted(unknown))}")

    now = datetime.now(UTC)
    options: dict[str, Any] = {name: value for name, value in event.options.items() if value is not None}
    event_id, occurred_at = str(options.get("event_id", uuid4())), options.get("occurred_at", now)

    envelope = {
        "envelopeVersion": 1, "eventId": event_id, "contractId": event.contract,
        "payloadVersion": options.get("version", 1), "logicalDestination": "test",
        "aggregate": {
            "type": "test", "id": str(event.aggregate_id), "sequence": 1 if event.sequence is None else event.sequence,
            "eventIndex": options.get("event_index", 0)},
        "occurredAt": occurred_at.astimezone(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z"),
        "correlationId": _text(options.get("correlation_id", event_id)),
        "causationId": _text(options.get("causation_id")), "tenantId": _text(options.get("tenant_id")),
        "contentType": "application/json",
    }
    head, payload = _to_json({name: value for name, value in envelope.items() if value is not None}), event.payload
    text = payload if isinstance(payload, str) else _pydantic_json(payload) or _to_json(payload)
    body, timestamp = f'{head[:-1]},"payload":{text}}}'.encode(), str(int(now.timestamp()))
    signatures = b" ".join(signature(key, event_id, timestamp, body) for key in keys).decode()

    trace: dict[str, str] = {name: options[name] for name in ("traceparent", "tracestate") if name in options}
    return body, {
        "content-type": "application/json", "webhook-id": event_id, "webhook-timestamp": timestamp,
        "webhook-signature": signatures, **trace}
