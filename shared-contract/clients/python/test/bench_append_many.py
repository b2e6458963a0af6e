"""Times 100 events through `append_many` against 100 calls of `append`, each in one transaction.

Run it with `./test.sh test/bench_append_many.py -s`. The two sides take turns, and no figure decides whether it passes.
"""

from collections.abc import Callable
from statistics import median, quantiles
from time import perf_counter
from typing import Any
from uuid import uuid4

import psycopg
import pytest
from sqlalchemy import create_engine
from sqlalchemy.orm import Session

from countersign import NewEvent

from frameworks import outbox, sqlalchemy_url

EVENTS = 100
TURNS = 200
CONTRACT = "shop.order.placed"
# About 300 bytes, as in the outbox benchmark.
ORDER = {
    "id": "0193d2c3-aaaa-7000-8000-000000000001", "customer": "someone@example.org", "total": "129.90",
    "lines": [{"article": "ABC-1", "quantity": 2}, {"article": "ABC-2", "quantity": 1}],
    "coupon": "leave it at the door, please, and do not ring the bell", "created_at": "2026-12-17T16:00:00Z",
}


def singles(handle: Any, orders: list[str]) -> list[str]:
    return [outbox.append(handle, CONTRACT, order, 1, ORDER) for order in orders]


def batch(handle: Any, orders: list[str]) -> list[str]:
    return outbox.append_many(handle, [NewEvent(CONTRACT, order, 1, ORDER) for order in orders])


@pytest.mark.parametrize("framework", ["psycopg", "sqlalchemy"])
def test_append_many(framework: str, url: str, query: Callable[..., list[Any]]) -> None:
    engine = create_engine(sqlalchemy_url(url, "psycopg"))
    with psycopg.connect(url) if framework == "psycopg" else Session(engine) as handle:
        begin = handle.transaction if framework == "psycopg" else handle.begin

        def milliseconds(append: Callable[[Any, list[str]], list[str]]) -> float:
            orders = [f"order-{uuid4()}" for _ in range(EVENTS)]
            start = perf_counter()
            with begin():
                append(handle, orders)
            return (perf_counter() - start) * 1000

        turns = [(milliseconds(singles), milliseconds(batch)) for _ in range(TURNS)]
    engine.dispose()
    assert query("SELECT count(*) FROM countersign.outbox_event") == [2 * EVENTS * TURNS]
    single, batched = zip(*turns, strict=True)
    low, ratio, high = quantiles(many / one for one, many in turns)
    print(f"\n{framework}: append {median(single):.1f} ms, append_many {median(batched):.1f} ms,"
          f" ratio {ratio:.2f} (quartiles {low:.2f} to {high:.2f}; fastest turns {min(batched) / min(single):.2f})")
