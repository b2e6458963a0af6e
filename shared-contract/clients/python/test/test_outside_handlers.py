"""`Inbox.handle` with a handler that runs outside a transaction."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import Any

import psycopg
import pytest

from countersign import Event, EventType, IdentityCollision, Inbox, TooOld, external, outside_transaction, unchecked

from frameworks import FRAMEWORKS, Django, SqlAlchemyCore

Query = Callable[..., list[Any]]
RECEIPTS = "SELECT event_id FROM countersign.inbox_receipt"
TRANSACTIONS = "SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND state = 'idle in transaction'"
EVENT = Event("e-1", b"content", contract="shop.order.placed", version=2, payload={"total": 1})
inbox = Inbox("billing")


@dataclass
class Placed:
    total: int


def idle_connection(framework: Any) -> Any:
    if isinstance(framework, SqlAlchemyCore):
        return framework.enter_context(framework.connect(framework.engine))
    return framework.wrong_handles()[0] if isinstance(framework, Django) else framework.connection


@pytest.mark.parametrize("name", [name for name in FRAMEWORKS if name != "django-driver-connection"])
def test_runs_without_a_transaction_until_it_has_succeeded(name: str, url: str, query: Query) -> None:
    seen = []

    def mail(event: Event[Placed]) -> None:
        seen.append((event.payload, query(TRANSACTIONS), query(RECEIPTS)))
        if len(seen) == 1:
            raise ConnectionError

    with FRAMEWORKS[name](url) as framework:
        connection, method = idle_connection(framework), inbox.handle_async if framework.is_async else inbox.handle
        handlers = {EventType("shop.order.placed", Placed, version=2): outside_transaction(mail)}

        with pytest.raises(ConnectionError):
            framework.wait(method(connection, EVENT, handlers))
        assert [framework.wait(method(connection, EVENT, handlers)) for _ in range(2)] == [True, False]
        with pytest.raises(IdentityCollision):
            framework.wait(method(connection, replace(EVENT, content=b"other"), handlers))

    assert seen == [(Placed(1), [], [])] * 2 and query(RECEIPTS) == ["e-1"]


@pytest.mark.parametrize("name", ["psycopg", "asyncpg"])
def test_an_event_is_too_old_only_before_its_handler_has_run(name: str, url: str, query: Query) -> None:
    @outside_transaction
    def purge(_: Event) -> None:
        query("INSERT INTO countersign.inbox_receipt_horizon VALUES ('billing', now()) RETURNING 1")

    old = replace(EVENT, written_at=datetime(2020, 1, 1, tzinfo=UTC))
    with FRAMEWORKS[name](url) as framework:
        method = inbox.handle_async if framework.is_async else inbox.handle
        assert framework.wait(method(framework.connection, old, purge))
        with pytest.raises(TooOld):
            framework.wait(method(framework.connection, replace(old, id="e-2"), purge))
    assert query(RECEIPTS) == ["e-1"]


def test_the_mark_combines_with_the_others_and_with_methods(url: str, query: Query) -> None:
    class Mailer:
        def __init__(self) -> None:
            self.sent: list[str] = []

        @outside_transaction
        def send(self, event: Event) -> None:
            self.sent.append(event.id)

    mailer = Mailer()
    with psycopg.connect(url) as connection:
        for handler in unchecked(external(mailer.send)), outside_transaction(external(mailer.send)):
            inbox.check_handlers(connection, {"crm.customer.created": handler})
            assert inbox.handle(connection, Event(f"e-{len(mailer.sent)}", b""), handler)

    mailer.send(EVENT)
    assert mailer.sent == ["e-0", "e-1", "e-1"]


def test_handle_refuses_an_asynchronous_handler(url: str, query: Query) -> None:
    async def mail(_: Event) -> None: ...

    unstarted = mail(EVENT)
    with psycopg.connect(url) as connection, pytest.raises(TypeError, match="handle_async or run_async"):
        inbox.handle(connection, EVENT, outside_transaction(lambda _: unstarted))
    unstarted.close()
    assert query(RECEIPTS) == []
