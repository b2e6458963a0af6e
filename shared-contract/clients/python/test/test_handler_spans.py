"""A handler's span, and the trace that `caused_by` continues."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import psycopg
import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import SpanProcessor, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from countersign import Event, Inbox, NewEvent, RetryLater

from frameworks import outbox

PARENT = f"00-{7:032x}-{8:016x}-01"
EVENT = Event("e-1", b"", correlation_id="request-1", traceparent=PARENT, tracestate="a=1")
IN_EVENTS_TRACE = TraceContextTextMapPropagator().extract({"traceparent": PARENT})
inbox = Inbox("billing")


@pytest.fixture
def provider(monkeypatch: pytest.MonkeyPatch) -> TracerProvider:
    provider = TracerProvider()
    monkeypatch.setattr(trace, "get_tracer", provider.get_tracer)  # the global provider can be set only once
    return provider


@pytest.fixture
def spans(provider: TracerProvider) -> Callable[[], Any]:
    provider.add_span_processor(SimpleSpanProcessor(exporter := InMemorySpanExporter()))
    return exporter.get_finished_spans


@pytest.fixture
def connection(url: str, query: Callable[..., list[Any]]) -> Iterator[psycopg.Connection]:
    with psycopg.connect(url) as connection:
        yield connection


def test_the_handler_runs_in_a_child_of_the_event(connection: psycopg.Connection, spans: Callable[[], Any]) -> None:
    def bill(connection: psycopg.Connection, event: Event) -> None:
        outbox.append(connection, "shop.order.placed", "a", None, {"total": 1}, version=2, caused_by=event)

    with trace.get_tracer("shop").start_as_current_span("another trace"):
        inbox.handle(connection, EVENT, bill)
        [span] = spans()

    assert (span.name, span.kind, span.parent.span_id) == ("process billing", trace.SpanKind.CONSUMER, 8)
    assert dict(span.attributes) == {
        "messaging.system": "countersign", "messaging.operation.type": "process", "messaging.operation.name": "process",
        "messaging.destination.subscription.name": "billing", "messaging.message.id": "e-1",
        "messaging.message.conversation_id": "request-1"}
    assert connection.execute("SELECT traceparent, tracestate FROM countersign.outbox_event").fetchall() == [
        (f"00-{7:032x}-{span.context.span_id:016x}-01", "a=1")]


def test_a_span_in_the_events_trace_stays_the_parent(connection: psycopg.Connection, spans: Callable[[], Any]) -> None:
    with trace.get_tracer("shop").start_as_current_span("POST /events", IN_EVENTS_TRACE) as request:
        inbox.handle(connection, EVENT, lambda *_: None)
    assert spans()[0].parent.span_id == request.get_span_context().span_id


@pytest.mark.parametrize(("error", "expected"), [(KeyError("hunter2"), "KeyError"), (RetryLater(1), None)])
def test_a_failure_has_its_type_only(
    error: Exception, expected: str | None, connection: psycopg.Connection, spans: Callable[[], Any],
) -> None:
    def fail(*_: object) -> None:
        raise error

    with suppress(type(error)):
        inbox.handle(connection, EVENT, fail)
    [span] = spans()
    assert (span.attributes.get("error.type"), span.status.is_ok) == (expected, expected is None)
    assert "hunter2" not in span.to_json()


@pytest.mark.parametrize("hook", ["on_start", "on_end"])
def test_a_broken_tracer_fails_no_handler(hook: str, connection: psycopg.Connection, provider: TracerProvider) -> None:
    provider.add_span_processor(type("Broken", (SpanProcessor,), {hook: lambda *_, **__: 1 / 0})())
    assert inbox.handle(connection, EVENT, lambda *_: None)


def test_caused_by_continues_the_events_trace(provider: TracerProvider) -> None:
    def inherited(cause: Event = EVENT, **options: Any) -> tuple[str | None, ...]:
        resolved = NewEvent("a.b", "a", payload={}, caused_by=cause, **options).options
        return resolved.get("traceparent"), resolved.get("tracestate")

    assert inherited() == (PARENT, "a=1")
    assert inherited(traceparent="explicit") == ("explicit", None)
    with provider.get_tracer("shop").start_as_current_span("another trace"):
        assert inherited() == (PARENT, "a=1")
        assert inherited(replace(EVENT, traceparent=None)) == (None, None)  # the append takes the active span


def test_reads_a_kafka_records_trace_context() -> None:
    context = {"traceparent": PARENT, "tracestate": "a=1"}
    for value, headers in (
        ("{}", {"id": "e-1", **context}),
        ("{}", {"ce_id": "e-1", "ce_traceparent": PARENT, "ce_tracestate": "a=1"}),
        (f'{{"id": "e-1", "traceparent": "{PARENT}", "tracestate": "a=1"}}',
         {"content-type": "application/cloudevents+json"}),
    ):
        event = Event.from_kafka(SimpleNamespace(value=value, headers=headers, timestamp=0))
        assert (event.traceparent, event.tracestate, event.attempt) == (PARENT, "a=1", None)
