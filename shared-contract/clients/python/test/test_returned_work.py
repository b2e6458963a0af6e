"""Large results of handlers, and results that keep the transaction open."""

import asyncio
import cProfile
import pstats
from concurrent.futures import Future, ThreadPoolExecutor
from decimal import Decimal

import pytest
import test_handlers
from test_handlers import RECEIPTS, Consumer, failed_futures, returning

from frameworks import wait_until

consumer = test_handlers.consumer
pytestmark = pytest.mark.parametrize("consumer", ["psycopg", "psycopg-async"], indirect=True)


def test_a_large_result_is_searched_to_its_end_without_a_call_for_each_value(consumer: Consumer) -> None:
    rows = [{column: Decimal(number) for column in "abcdefghij"} for number in range(2000)]

    with cProfile.Profile() as profile, pytest.raises(IndexError):
        consumer.handle(returning(lambda inside: [*rows, {"last": failed_futures(inside)}], writes=True))

    assert pstats.Stats(profile).total_calls < sum(map(len, rows))


def test_a_failure_in_a_frozendict_fails_the_event(consumer: Consumer) -> None:
    with pytest.raises(IndexError):
        consumer.handle(returning(lambda inside: frozendict(work=failed_futures(inside)), writes=True))

    assert consumer.query(RECEIPTS) == []


def test_pending_work_is_reported_and_can_fail_the_event(
    consumer: Consumer, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch,
) -> None:
    def background() -> None:
        wait_until(lambda: "do not return it" in caplog.text)
        raise LookupError

    def start(_: Consumer) -> Future[None] | asyncio.Task[None]:
        if consumer.framework.is_async:
            return asyncio.create_task(asyncio.to_thread(background))
        return executor.submit(background)

    monkeypatch.setattr("countersign._returned_work._WARN_AFTER_SECONDS", 0)
    with ThreadPoolExecutor() as executor, pytest.raises(LookupError):
        consumer.handle(returning(start, writes=True))

    assert [record.name for record in caplog.records] == ["countersign"]
    assert consumer.query(RECEIPTS) == []


def test_only_a_synchronous_handler_must_not_return_a_bare_generator(consumer: Consumer) -> None:
    handler = returning(lambda _: (letter for letter in "a"), writes=True)

    if consumer.framework.is_async:
        assert consumer.handle(handler)
    else:
        with pytest.raises(TypeError, match="instead of running"):
            consumer.handle(handler)
