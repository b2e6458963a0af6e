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
CLAIM = "SELECT token, headers, body FROM countersign.claim_requests(%s, ARRAY[%s], %s)"
OUTSIDE_CONTRACT = os.environ.get("OUTSIDE_CONTRACT")
CONTRACT = OUTSIDE_CONTRACT or os.environ["CONTRACT"]
SLOTS = int(os.environ["CONCURRENCY"])
free_slots = Semaphore(SLOTS)
free_connections = Semaphore(int(os.environ["POOL"]) - 1)

# A statement that reports a result, and its parameters after the token.
type Report = tuple[str, list[Any]]


def handle(connection: Any, attempt: int, event: Any) -> Report | None:
    aggregate = event["aggregate"]
    if connection:
        insert = "INSERT INTO effect (aggregate, sequence) VALUES (%s, %s)"
        connection.execute(insert, [aggregate["id"], aggregate["sequence"]])
    print(f"started {aggregate['id']}\nevent {aggregate['id']} attempt={attempt}\n", end="")

    payload = {} if "IGNORE_PAYLOADS" in os.environ else event["payload"]
    if "sql" in payload:
        connection.execute(payload["sql"])
    time.sleep(payload.get("sleep", 0))
    if time.time() < payload.get("until", 0):
        return "SELECT countersign.postpone_request(%s, %s)", [payload["later"]]
    if attempt <= payload.get("fail_attempts", 0):
        return "SELECT countersign.fail_request(%s, false, %s)", ["not yet"]
    if payload.get("fail") == "reject":
        return "SELECT countersign.reject_request(%s, %s)", ["bounced secret"]
    if payload.get("fail") == "crash":
        os.kill(os.getpid(), signal.SIGKILL)

    print(f"finished {aggregate['id']}\n", end="")
    return None


def apply_in_transaction(token: str, attempt: int, event: Any) -> Report | None:
    with psycopg.connect(URL) as connection:
        connection.execute("SELECT countersign.start_request(%s)", [token])
        if report := handle(connection, attempt, event):
            connection.rollback()
        else:
            connection.execute("SELECT countersign.finish_request(%s)", [token])
        return report


def apply(token: str, headers: str, body: bytes) -> None:
    attempt, event = int(json.loads(headers)["countersign-attempt"]), json.loads(body)
    with suppress(psycopg.Error):
        report: Report | None
        if OUTSIDE_CONTRACT:
            report = handle(None, attempt, event) or ("SELECT countersign.complete_request(%s)", [])
        else:
            report = apply_in_transaction(token, attempt, event)

        if report:
            statement, parameters = report
            with free_connections, psycopg.connect(URL) as connection:
                connection.isolation_level = psycopg.IsolationLevel.READ_COMMITTED
                connection.execute(statement, [token, *parameters])
    free_slots.release()


def claim(connection: Any) -> list[Any]:
    most = sum(free_slots.acquire(blocking=False) for _ in range(SLOTS))
    if most == 0:
        return []

    requests: list[Any] = []
    try:
        with connection.transaction():
            rows = connection.execute(CLAIM, [os.environ["SUBSCRIPTION"], CONTRACT, most]).fetchall()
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
