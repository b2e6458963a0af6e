"""The worker of docs/guides/python.md, as a program."""

import os
import signal
import threading
from dataclasses import dataclass
from decimal import Decimal

import psycopg
from psycopg_pool import ConnectionPool

from countersign import Event, EventType, Inbox


@dataclass
class OrderPlaced:
    total: Decimal


ORDER_PLACED = EventType("shop.order.placed", OrderPlaced)


def bill(connection: psycopg.Connection, event: Event[OrderPlaced]) -> None:
    connection.execute("INSERT INTO bills VALUES (%s, %s)", [event.aggregate_id, event.payload.total])

stop = threading.Event()
for number in (signal.SIGINT, signal.SIGTERM):
    signal.signal(number, lambda *_: stop.set())
with ConnectionPool(os.environ["DATABASE_URL"], min_size=9) as pool:
    Inbox("billing").run(pool.connection, {ORDER_PLACED: bill}, concurrency=8, stop=stop)
