"""A worker without a client library, as the section "Plain SQL" of docs/guides/workers.md describes it."""

import json
import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from threading import Semaphore
from typing import Any

import psycopg

URL = os.environ["DATABASE_URL"]
CLAIM = "SELECT token, body FROM countersign.claim_requests(%s, ARRAY[%s], %s)"
SLOTS = int(os.environ["CONCURRENCY"])
free_slots = Semaphore(SLOTS)


def handle(connection: Any, event: Any) -> None:
    aggregate = event["aggregate"]
    insert = "INSERT INTO effect (aggregate, sequence) VALUES (%s, %s)"
    connection.execute(insert, [aggregate["id"], aggregate["sequence"]])
    print(f"started {aggregate['id']}\n", end="")

    payload = {} if "IGNORE_PAYLOADS" in os.environ else event["payload"]
    if "sql" in payload:
        connection.execute(payload["sql"])
    time.sleep(payload.get("sleep", 0))
    if payload.get("fail") == "crash":
        os.kill(os.getpid(), signal.SIGKILL)


def apply(token: str, body: bytes) -> None:
    with suppress(psycopg.Error), psycopg.connect(URL) as connection:
        connection.execute("SELECT countersign.start_request(%s)", [token])
        handle(connection, json.loads(body))
        connection.execute("SELECT countersign.finish_request(%s)", [token])
    free_slots.release()


def claim(connection: Any) -> list[Any]:
    most = sum(free_slots.acquire(blocking=False) for _ in range(SLOTS))
    if most == 0:
        return []

    requests: list[Any] = []
    try:
        with connection.transaction():
            rows = connection.execute(CLAIM, [os.environ["SUBSCRIPTION"], os.environ["CONTRACT"], most]).fetchall()
        requests.extend(rows)
    finally:
        for _ in range(most - len(requests)):
            free_slots.release()
    return requests


with ThreadPoolExecutor(SLOTS) as threads:
    while True:
        with suppress(psycopg.Error), psycopg.connect(URL) as claims:
            claims.isolation_level = psycopg.IsolationLevel.READ_COMMITTED
            while True:
                for request in claim(claims):
                    threads.submit(apply, *request)
                time.sleep(0.02)
        time.sleep(0.5)
