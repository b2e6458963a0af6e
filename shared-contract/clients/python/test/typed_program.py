"""A program for the type checker. Each `type: ignore` marks a mistake that it must report."""

from dataclasses import dataclass
from datetime import datetime

from countersign import Event, EventType, Handlers, Inbox, NewEvent, Outbox, external, outside_transaction, unchecked


@dataclass
class Placed:
    total: int


@dataclass
class Paid:
    method: str


class Connection:
    def commit(self) -> None: ...


PLACED, PAID = EventType("shop.order.placed", Placed), EventType("shop.order.paid", Paid)


def append(outbox: Outbox, connection: Connection, due: datetime, cause: Event[Paid]) -> None:
    outbox.append(connection, PLACED, "a", payload=Placed(1), caused_by=cause)
    outbox.append(connection, "shop.order.placed", "a", payload={"total": 1})
    outbox.append_many(connection, [NewEvent(PLACED, "a", 1, Placed(1)), NewEvent(PAID, "a", 2, Paid("card"))])
    outbox.schedule(connection, due, PLACED, "a", Placed(1))

    outbox.append(connection, PLACED, "a", payload=Paid("card"))  # type: ignore[misc]
    outbox.append(connection, PLACED, "a", payload={"total": 1})  # type: ignore[misc]
    outbox.append_many(connection, [NewEvent(PLACED, "a", 1, Paid("card"))])  # type: ignore[misc]
    outbox.schedule(connection, due, PLACED, "a", Paid("card"))  # type: ignore[misc]
    outbox.schedule_by_key(connection, "key", due, PLACED, "a", Paid("card"))  # type: ignore[misc]


def bill(connection: Connection, event: Event[Placed]) -> int:
    print(event.payload.method)  # type: ignore[attr-defined]
    return event.payload.total


def ship(connection: Connection, event: Event[Paid]) -> None: ...


def audit(connection: Connection, event: Event) -> None:
    print(event.payload["total"])


@outside_transaction
def mail(event: Event[Placed]) -> None: ...


def notify(event: Event[Paid]) -> None: ...


def handle_outside(inbox: Inbox, connection: Connection, event: Event) -> None:
    inbox.handle(connection, event, {PLACED: unchecked(mail), PAID: ship})
    inbox.handle(connection, event, {PLACED: bill, PAID: outside_transaction(external(notify))})
    inbox.handle(connection, event, mail)
    mail(event)

    inbox.handle(connection, event, {PAID: notify})  # type: ignore[dict-item]
    outside_transaction(ship)  # type: ignore[arg-type]


def widen(event: Event[Placed]) -> Event[Placed | Paid]:
    return event


def handle(inbox: Inbox, connection: Connection, event: Event) -> None:
    handlers: Handlers[Connection] = {PLACED: bill, PAID: ship, "shop.order.cancelled": audit}
    inbox.handle(connection, event, handlers)
    inbox.handle(connection, event, {PLACED: bill, PAID: ship})
    inbox.handle(connection, event, audit)
    inbox.check_handlers(connection, {PLACED: unchecked(bill), "crm.customer.created": external(audit)}, Outbox("."))
