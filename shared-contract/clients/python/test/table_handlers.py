"""The handlers of table_worker.py, which do what a payload's members say."""

import asyncio
import os
import signal
import sys
import time
from pathlib import Path
from typing import Any

import psycopg

from countersign import Event, Outbox, Reject, RetryLater, outside_transaction

CONTRACT, OUTSIDE_CONTRACT = os.environ.get("CONTRACT", ""), os.environ.get("OUTSIDE_CONTRACT", "")
outbox = Outbox(os.environ.get("CONTRACTS") or Path(__file__).parent)  # this directory has no contracts


class InnerCause(Exception):
    pass


class Unprintable(Exception):
    def __str__(self) -> str:
        raise ValueError


class Odd(BaseException):
    """It is no `Exception`, is false, and fails on every attribute that it lacks."""

    def __bool__(self) -> bool:
        return False

    def __getattr__(self, name: str) -> Any:
        raise KeyError(name)


def say(line: str) -> None:
    """One write keeps the lines of several threads apart."""
    print(f"{line}\n", end="")


def fail(kind: str | None) -> None:
    outer, inner = RuntimeError("outer secret"), InnerCause("inner secret")
    match kind:
        case "crash":
            os.kill(os.getpid(), signal.SIGKILL)
        case "wrapped":
            raise outer from inner
        case "cyclic":
            raise outer from outer
        case "unprintable":
            raise Unprintable
        case "exit":
            sys.exit(1)
        case "odd":
            raise Odd
        case "reject":
            raise Reject("bounced secret")
        case "ours":
            append_alone("no.such.contract", "a")


def append_alone(contract: str, aggregate_id: str, **options: Any) -> None:
    with psycopg.connect(os.environ["DATABASE_URL"]) as connection:
        outbox.append(connection, contract, aggregate_id, payload={}, **options)


def execute(connection: Any, sql: str) -> Any:
    if hasattr(connection, "in_atomic_block"):
        with connection.cursor() as cursor:
            return cursor.execute(sql)
    if type(connection).__module__.startswith("sqlalchemy"):
        from sqlalchemy import text

        return connection.execute(text(sql))
    return connection.execute(sql)


def insert(connection: Any, event: Event) -> Any:
    values = f"'{event.aggregate_id}', {event.sequence}"
    return execute(connection, f"INSERT INTO effect (aggregate, sequence) VALUES ({values})")


def announce(event: Event) -> Any:
    """Returns the payload to act on."""
    say(f"started {event.aggregate_id}")
    say(f"event {event.aggregate_id} attempt={event.attempt or ''} trace={event.traceparent or ''}")
    return {} if "IGNORE_PAYLOADS" in os.environ else event.payload


def conclude(event: Event, payload: Any) -> None:
    if "later" in payload and time.time() < payload["until"]:
        raise RetryLater(payload["later"])
    if "fail_attempts" in payload and (event.attempt or 0) <= payload["fail_attempts"]:
        raise RuntimeError("attempt secret")

    fail(payload.get("fail"))
    say(f"finished {event.aggregate_id}")


def handle(connection: Any, event: Event) -> None:
    """`connection` is None outside a transaction."""
    if connection is not None:
        insert(connection, event)
    payload = announce(event)

    if "sql" in payload and connection is not None:
        execute(connection, payload["sql"])
    if seconds := payload.get("sleep", 0) + payload.get("block", 0):
        time.sleep(seconds)

    if "cause" in payload and connection is None:
        append_alone(CONTRACT, payload["cause"], caused_by=event)
    elif "cause" in payload:
        outbox.append(connection, CONTRACT, payload["cause"], payload={}, caused_by=event)
    conclude(event, payload)


async def handle_async(connection: Any, event: Event) -> None:
    if connection is not None:
        await insert(connection, event)
    payload = announce(event)

    if "sql" in payload and connection is not None:
        await execute(connection, payload["sql"])
    try:
        if "sleep" in payload:
            await asyncio.sleep(payload["sleep"])
    except asyncio.CancelledError:
        say(f"cancelled {event.aggregate_id}")
        raise
    if "block" in payload:
        time.sleep(payload["block"])  # noqa: ASYNC251

    if "cause" in payload and connection is None:
        append_alone(CONTRACT, payload["cause"], caused_by=event)
    elif "cause" in payload:
        await outbox.append_async(connection, CONTRACT, payload["cause"], payload={}, caused_by=event)
    conclude(event, payload)


def handlers(handler: Any) -> dict[str, Any]:
    """`handler` is `handle` or `handle_async`."""
    named = {CONTRACT: handler, OUTSIDE_CONTRACT: outside_transaction(lambda event: handler(None, event))}
    return {contract: one for contract, one in named.items() if contract}
