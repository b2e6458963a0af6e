"""`Inbox.handle_webhook`, with requests that the Standard Webhooks library has signed."""

import json
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import psycopg
import pytest
from standardwebhooks import Webhook

from countersign import Event, Inbox, NewEvent, Reject, RetryLater, WebhookResponse
from countersign.testing import signed_webhook

SECRET, OTHER_SECRET = "whsec_" + "A" * 32, "B" * 32
BODY, _ = signed_webhook(SECRET, NewEvent("shop.order.placed", "a", payload={}, event_id="e-1"))
Post = Callable[..., WebhookResponse]


def signed(secret: str = SECRET, minutes_ago: float = 0, body: bytes = BODY) -> dict[str, str]:
    time = datetime.now(UTC) - timedelta(minutes=minutes_ago)
    return {
        "Webhook-Id": "e-1", "WEBHOOK-TIMESTAMP": str(int(time.timestamp())),
        "webhook-signature": Webhook(secret).sign("e-1", time, body.decode())}


@pytest.fixture
def post(url: str, query: Callable[..., list[Any]]) -> Iterator[Post]:
    def post(headers: Any, handler: Any = lambda *_: None, secret: Any = SECRET, body: Any = BODY) -> WebhookResponse:
        return Inbox("billing").handle_webhook(secret, headers, body, connection, handler)

    with psycopg.connect(url) as connection:
        yield post


def test_accepts_any_signature_of_any_secret(post: Post) -> None:
    headers = signed(minutes_ago=4)
    headers["webhook-signature"] = f"v2,é v1,AAAA {headers['webhook-signature']}"

    assert post(headers) == (200, "applied")
    assert post(headers, secret=f"{OTHER_SECRET}\r\n{SECRET}\n") == (200, "duplicate")


def test_refuses_a_request_that_is_not_authentic(post: Post, caplog: pytest.LogCaptureFixture) -> None:
    ran = []
    for headers in (
        {}, signed(OTHER_SECRET), signed(minutes_ago=6), signed(minutes_ago=-6), signed(body=b"{}"),
        signed() | {"Webhook-Id": "e-2"}, signed() | {"WEBHOOK-TIMESTAMP": "now"},
        signed() | {"webhook-signature": " "},
    ):
        caplog.clear()
        status, text = post(headers, lambda *_: ran.append(1))
        assert (status, caplog.messages) == (401, [f"webhook billing: refused a request: {text}"]), headers
    assert not ran


def test_raises_for_the_callers_mistakes(post: Post) -> None:
    for secret in "", None, "hunter2", f"{SECRET}\nAAAA":
        with pytest.raises(ValueError, match="24 to 64 bytes"):
            post(signed(), secret=secret)
    with pytest.raises(TypeError, match="raw request body"):
        post(signed(), body=json.loads(BODY))


def test_maps_failures_to_statuses_and_safe_texts(post: Post, caplog: pytest.LogCaptureFixture) -> None:
    def raising(error: Exception) -> Callable[..., None]:
        def handler(*_: object) -> None:
            raise error
        return handler

    assert post(signed(), raising(Reject("mailbox is full"))) == (422, "Reject: mailbox is full")
    assert post(signed(), raising(RetryLater(60))).status == 503
    assert post(signed(), raising(KeyError("hunter2"))) == (500, "KeyError")
    assert post(signed(), lambda connection, _: connection.execute("SELECT 'hunter2'::integer")) == (
        422, "InvalidTextRepresentation (SQLSTATE 22P02)")
    assert post(signed(body=b"[]"), body=b"[]") == (422, "MalformedEvent: the request body is not an event envelope")

    status, text = post(signed(), {"shop.order.paid": print})
    assert status == 500 and text.startswith("MissingHandler: no handler for the contract shop.order.placed")
    assert len(caplog.messages) == 5 and text in caplog.text
    assert "hunter2" not in caplog.text and "mailbox" not in caplog.text


def test_passes_the_attempt_the_trace_and_the_records_time(post: Post, query: Callable[..., list[Any]]) -> None:
    events: list[Event] = []
    query("INSERT INTO countersign.inbox_receipt_horizon VALUES ('billing', now()) RETURNING 1")
    headers = signed() | {"Countersign-Attempt": "3", "traceparent": "parent", "tracestate": "a=1"}

    status, text = post(headers | {"countersign-record-time": "1000"})
    assert status == 422 and text.startswith("TooOld: ")

    assert post(headers | {"countersign-record-time": "9" * 18}, lambda _, event: events.append(event)).status == 200
    assert [(e.attempt, e.traceparent, e.tracestate, e.written_at) for e in events] == [(3, "parent", "a=1", None)]


def test_a_purge_keeps_the_receipts_for_the_inboxs_retention(url: str, query: Callable[..., list[Any]]) -> None:
    inbox = Inbox("billing", retention=timedelta(days=90))
    with psycopg.connect(url) as connection:
        assert inbox.handle_webhook(SECRET, signed(), BODY, connection, lambda *_: None).text == "applied"
        query("UPDATE countersign.inbox_receipt SET received_at = now() - interval '89 days' RETURNING 1")
        query("SELECT countersign.purge_receipts('billing')")
        assert inbox.handle_webhook(SECRET, signed(), BODY, connection, lambda *_: None).text == "duplicate"
