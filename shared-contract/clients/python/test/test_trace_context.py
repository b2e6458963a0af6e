"""Trace context defaults to the active span's, and never fails an append."""

import json
from collections.abc import Callable
from typing import Any

import psycopg
import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from countersign import NewEvent

from frameworks import FRAMEWORKS, outbox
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


@pytest.mark.parametrize("name", FRAMEWORKS)
def test_defaults_to_the_active_span(name: str, url: str, query: Callable[..., list[Any]]) -> None:
    propagator, tracer = TraceContextTextMapPropagator(), TracerProvider().get_tracer("shop")
    expected = []
    with FRAMEWORKS[name](url) as framework, framework.transaction() as handle:
        framework.write(handle, "a", 1)

        def append(stored: list[str | None], **options: Any) -> None:
            framework.append_both_ways(outbox, handle, "shop.order.placed", version=2, **options)
            expected.extend([stored] * 2)

        for sampled in ("01", "00"):
            caller = propagator.extract({"traceparent": f"00-{7:032x}-{8:016x}-{sampled}", "tracestate": "a=1,b=2"})
            with tracer.start_as_current_span("request", caller):
                active: dict[str, str] = {}
                propagator.inject(active)
                append([active["traceparent"], "a=1,b=2"])
                append([active["traceparent"], "c=3"], tracestate="c=3")
                append([PARENT, None], traceparent=PARENT)
                append([None, None], traceparent="")
                append([None, None], traceparent="\0")
        append([None, None])
    assert query("SELECT ARRAY[traceparent, tracestate] FROM countersign.outbox_event ORDER BY position") == expected
