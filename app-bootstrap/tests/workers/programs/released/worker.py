"""The worker of the last release's Python guide."""

import os
import signal
import threading
from typing import Any

import psycopg
from countersign import Inbox
from psycopg_pool import ConnectionPool


def record(connection: psycopg.Connection, event: Any) -> None:
    insert = "INSERT INTO effect (aggregate, sequence, worker) VALUES (%s, %s, %s)"
    connection.execute(insert, [event.aggregate_id, event.sequence, os.environ["WORKER"]])


stop = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stop.set())
with ConnectionPool(os.environ["DATABASE_URL"], min_size=3) as pool:
    Inbox("billing").run(pool.connection, record, concurrency=2, stop=stop)
