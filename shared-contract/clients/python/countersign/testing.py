"""Support for an application's tests: outboxes that need no database, and the setup of a test database."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING, Any
from unittest.mock import patch
from uuid import uuid4

from . import Handle, Id, NewEvent, Options, Outbox, Payload, _text
from ._transactions import require_atomic_block, run, sqlstate

if TYPE_CHECKING:
    from typing_extensions import Unpack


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

    def append(
        self, connection: object, contract: str, aggregate_id: Id, sequence: int | None, payload: Payload,
        **options: Unpack[Options],
    ) -> str:
        """Records the event and returns its id. Raises `Refused`."""
        self._check_handle(connection)
        _, (_, _, text, *_) = self._call(contract, aggregate_id, sequence, payload, **options)
        return self._record(NewEvent(contract, aggregate_id, sequence, payload, **options), text)

    async def append_async(
        self, connection: object, contract: str, aggregate_id: Id, sequence: int | None, payload: Payload,
        **options: Unpack[Options],
    ) -> str:
        """The same as `append`."""
        return self.append(connection, contract, aggregate_id, sequence, payload, **options)

    def append_many(self, connection: object, events: Iterable[NewEvent]) -> list[str]:
        """Records all the events and returns their ids, or raises `Refused` and records none."""
        self._check_handle(connection)
        batch: list[NewEvent] = []
        _, [text] = self._call_many(events, batch)
        return [self._record(event, sent["payload"]) for event, sent in zip(batch, json.loads(text), strict=True)]

    async def append_many_async(self, connection: object, events: Iterable[NewEvent]) -> list[str]:
        """The same as `append_many`."""
        return self.append_many(connection, events)

    def schedule(
        self, connection: object, deliver_at: datetime, contract: str, aggregate_id: Id, payload: Payload,
        **options: Unpack[Options],
    ) -> str:
        """Records the event with its `deliver_at` and returns its id. Raises `Refused`."""
        self._check_handle(connection)
        _, (_, _, _, text, *_) = self._schedule_call(deliver_at, contract, aggregate_id, payload, options)
        return self._record(NewEvent(contract, aggregate_id, None, payload, **options), text, deliver_at)

    async def schedule_async(
        self, connection: object, deliver_at: datetime, contract: str, aggregate_id: Id, payload: Payload,
        **options: Unpack[Options],
    ) -> str:
        """The same as `schedule`."""
        return self.schedule(connection, deliver_at, contract, aggregate_id, payload, **options)

    def cancel_scheduled(self, connection: object, event_id: Id, *, tenant_id: Id | None = None) -> bool:
        """Removes a scheduled event from `events`, and returns whether it was there."""
        self._check_handle(connection)
        return self._remove(tenant_id, lambda event: event.id == str(event_id))

    async def cancel_scheduled_async(self, connection: object, event_id: Id, *, tenant_id: Id | None = None) -> bool:
        """The same as `cancel_scheduled`."""
        return self.cancel_scheduled(connection, event_id, tenant_id=tenant_id)

    def schedule_by_key(
        self, connection: object, key: Id, deliver_at: datetime, contract: str, aggregate_id: Id, payload: Payload,
        **options: Unpack[Options],
    ) -> str:
        """Records the event in place of the tenant's event with this `key`, and returns its id. Raises `Refused`."""
        self._check_handle(connection)
        _, (_, _, _, _, text, *_) = self._keyed_call(key, deliver_at, contract, aggregate_id, payload, options)
        self._remove(options.get("tenant_id"), lambda event: event.key == str(key))
        return self._record(NewEvent(contract, aggregate_id, None, payload, **options), text, deliver_at, str(key))

    async def schedule_by_key_async(
        self, connection: object, key: Id, deliver_at: datetime, contract: str, aggregate_id: Id, payload: Payload,
        **options: Unpack[Options],
    ) -> str:
        """The same as `schedule_by_key`."""
        return self.schedule_by_key(connection, key, deliver_at, contract, aggregate_id, payload, **options)

    def cancel_by_key(self, connection: object, key: Id, *, tenant_id: Id | None = None) -> bool:
        """Removes the event with this tenant and `key` from `events`, and returns whether it was there."""
        self._check_handle(connection)
        return self._remove(tenant_id, lambda event: event.key == str(key))

    async def cancel_by_key_async(self, connection: object, key: Id, *, tenant_id: Id | None = None) -> bool:
        """The same as `cancel_by_key`."""
        return self.cancel_by_key(connection, key, tenant_id=tenant_id)

    def _check_handle(self, connection: object) -> None:
        pass

    def _remove(self, tenant_id: Id | None, matches: Callable[[RecordedEvent], bool]) -> bool:
        for event in self.events:
            if event.deliver_at and _text(event.options.get("tenant_id")) == _text(tenant_id) and matches(event):
                self.events.remove(event)
                return True
        return False

    def _record(self, event: NewEvent, payload: str, deliver_at: datetime | None = None, key: str | None = None) -> str:
        event_id = str(uuid4() if event.options.get("event_id") is None else event.options["event_id"])
        self.events.append(RecordedEvent(
            event_id, event.contract, str(event.aggregate_id), event.sequence, json.loads(payload), event.options,
            deliver_at, key))
        return event_id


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
    names = "append", "append_many", "schedule", "cancel_scheduled", "schedule_by_key", "cancel_by_key"
    methods = [name + suffix for name in names for suffix in ("", "_async")]
    with patch.multiple(outbox, **{name: getattr(recorder, name) for name in methods}):
        yield recorder.events


def prepare_database(connection: Handle, contracts: str | PathLike[str]) -> None:
    """Deletes a migrated test database's events and receipts, and publishes the contracts that it lacks.

    Call it in a transaction, as the schema's owner. It raises `ValueError` for a database on which a relay has run.
    Destinations get default settings, because the profile is not read.
    """
    files = {file.name: file.read_bytes().decode() for file in Path(contracts).iterdir()
             if file.name.endswith((".schema.json", ".toml"))}
    run(connection, lambda: ("SELECT countersign.prepare_test_database(%s::text::json)", [json.dumps(files)]),
        lambda error: ValueError(str(error).splitlines()[0]) if sqlstate(error) == "CS001" else None)
