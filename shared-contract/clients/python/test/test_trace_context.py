"""Trace context never fails an append."""

import json
from typing import Any

import psycopg

from countersign import NewEvent

from frameworks import outbox
from test_countersign import SHARED

CASES = json.loads((SHARED / "golden/trace-context.json").read_text("utf-8"))
PARENT = CASES[0]["given"][0]
STORED = "SELECT traceparent, tracestate FROM countersign.outbox_event"


def test_stores_the_golden_trace_context(url: str) -> None:
    cases = [(case["given"], case["stored"]) for case in CASES] + [
        ([PARENT.encode(), b"a=1"], [PARENT, "a=1"]), ([PARENT, "a=\ud83d"], [PARENT, None]), ([7, {}], [None, None])]
    with psycopg.connect(url) as connection:
        for (parent, state), stored in cases:
            options: dict[str, Any] = {"version": 2, "traceparent": parent, "tracestate": state}
            outbox.append(connection, "shop.order.placed", "a", None, {"total": 1}, **options)
            outbox.append_many(connection, [NewEvent("shop.order.placed", "a", None, {"total": 1}, **options)])
            assert connection.execute(STORED).fetchall() == [tuple(stored)] * 2, options
            connection.rollback()
