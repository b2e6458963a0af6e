"""The same requests to every application. Each event must have one receipt and one of each effect, or none of them."""

import hmac
import json
import re
import time
from base64 import b64decode, b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import ClassVar

from application import SECRET, Application, run, wait_until
from countersign import Event, Inbox, NewEvent
from countersign.testing import signed_webhook

HERE = Path(__file__).parent
GUIDES = HERE.parent.parent / "docs/guides"
RECEIPTS = "SELECT event_id FROM countersign.inbox_receipt ORDER BY 1"
ENVELOPES = "SELECT convert_from(envelope_bytes, 'UTF8')::json FROM countersign.outbox_event"
WAITERS = "SELECT pid FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid))"
TEMPORARY = "53100"  # disk_full
PERMANENT = "23514"  # check_violation

Request = tuple[bytes, dict[str, str]]


def webhook(
    customer: str = "Ada", event_id: str = "e-1", tenant_id: str | None = None, secret: str = SECRET,
) -> Request:
    """`customer` is the JSON text between the quotes, so its escapes reach the application as they are."""
    payload = f'{{"customer": "{customer}", "total": "19.90", "lines": []}}'
    event = NewEvent("shop.order.placed", "order-1", None, payload, event_id=event_id, tenant_id=tenant_id)
    body, headers = signed_webhook(secret, event)
    return body, headers


class Recipe:
    command: ClassVar[tuple[str, ...]]
    acknowledged: ClassVar[int] = 200
    app: ClassVar[Application]
    stack: ClassVar[ExitStack]

    @classmethod
    def setup_class(cls) -> None:
        cls.stack = ExitStack()
        cls.app = cls.stack.enter_context(run(cls.command))

    @classmethod
    def teardown_class(cls) -> None:
        cls.stack.close()

    def setup_method(self) -> None:
        self.app.reset()

    def deliver(self, request: Request) -> int:
        return self.app.post("/events", *request)

    def assert_applied(self, *events: str) -> None:
        assert self.app.column(RECEIPTS) == list(events)
        assert self.app.column("SELECT event FROM bills ORDER BY 1") == list(events)
        assert self.app.column("SELECT event FROM shipments ORDER BY 1") == list(events)

    def test_an_order_commits_only_with_its_event(self) -> None:
        with self.app.failing("countersign.outbox_event", TEMPORARY):
            assert self.app.post("/orders/without-event") == 500
        with self.app.failing("orders", TEMPORARY, "DEFERRED"):
            assert self.app.post("/orders/without-row") == 500
        assert self.app.post("/orders/order-1") == 204

        [envelope] = self.app.column(ENVELOPES)
        assert self.app.column("SELECT id FROM orders") == [envelope["aggregate"]["id"]] == ["order-1"]
        assert envelope["payload"] == {"customer": "Zoë", "total": "19.90", "lines": []}

    def test_an_event_is_applied_once_through_failures_and_a_duplicate(self) -> None:
        request = webhook()

        for when in ("IMMEDIATE", "DEFERRED"):
            with self.app.failing("shipments", TEMPORARY, when):
                assert self.deliver(request) == 500
            self.assert_applied()

        for _ in range(2):
            assert self.deliver(request) == self.acknowledged
            self.assert_applied("e-1")

    def test_a_duplicate_waits_for_a_delivery_in_flight(self) -> None:
        request = webhook()
        event = Event.from_webhook(request[0])

        with ThreadPoolExecutor() as threads, self.app.database.transaction():
            assert Inbox("billing").receive(self.app.database, event)
            duplicate = threads.submit(self.deliver, request)
            wait_until(lambda: duplicate.done() or self.app.column(WAITERS) != [])
            assert not duplicate.done()

        assert duplicate.result() == self.acknowledged
        assert self.app.column("SELECT event FROM bills") == []

    def test_a_receipt_has_the_hash_that_the_libraries_compute(self) -> None:
        customers = [r"\"Ada\"", r"two\nlines", r"Zo\u00eb", "Zoë 🍵", r"\\x41 \\101", "O'Brien?", "a" * 1_000_000]
        requests = [webhook(customer, f"e-{index}") for index, customer in enumerate(customers)]

        for request in requests:
            assert self.deliver(request) == self.acknowledged
            with self.app.database.transaction():
                assert not Inbox("billing").receive(self.app.database, Event.from_webhook(request[0]))

        self.assert_applied(*(headers["webhook-id"] for _, headers in requests))

    def test_each_tenant_has_its_own_event_ids(self) -> None:
        assert self.deliver(webhook()) == self.acknowledged
        assert self.deliver(webhook(tenant_id="acme")) == self.acknowledged

        self.assert_applied("e-1", "e-1")

    def test_a_permanent_failure_is_rejected(self) -> None:
        with self.app.failing("shipments", PERMANENT):
            assert self.deliver(webhook()) == 422
        self.assert_applied()

        assert self.deliver(webhook("Ada")) == self.acknowledged
        assert self.deliver(webhook("Bob")) == 422
        self.assert_applied("e-1")

    def test_only_a_recent_and_valid_signature_is_accepted(self) -> None:
        body, headers = webhook()

        assert self.deliver(webhook(secret="A" * 32)) == 401
        assert self.deliver((body.replace(b"Ada", b"Bob"), headers)) == 401
        assert self.deliver((body, {"content-type": "application/json"})) == 401
        for seconds in (-3600, 3600):
            assert self.deliver((body, headers | signature(body, int(time.time()) + seconds))) == 401
        self.assert_applied()

        recent = signature(body, int(time.time()) - 60)
        recent["webhook-signature"] = f"{headers['webhook-signature']} {recent['webhook-signature']}"
        assert self.deliver((body, headers | recent)) == self.acknowledged
        self.assert_applied("e-1")


def signature(body: bytes, timestamp: int) -> dict[str, str]:
    signed = f"{json.loads(body)['eventId']}.{timestamp}.".encode() + body
    digest = hmac.digest(b64decode(SECRET.removeprefix("whsec_")), signed, "sha256")
    return {"webhook-timestamp": str(timestamp), "webhook-signature": f"v1,{b64encode(digest).decode()}"}


class PlainSqlRecipe(Recipe):
    acknowledged = 204

    def test_a_handler_that_rolls_back_is_not_acknowledged(self) -> None:
        assert self.deliver(webhook("declined")) == 500
        self.assert_applied()

    def test_a_record_that_is_older_than_the_purged_receipts_is_rejected(self) -> None:
        body, headers = webhook()
        self.app.database.execute("INSERT INTO countersign.inbox_receipt_horizon VALUES ('billing', now() - interval '60 days')")

        def deliver(days_ago: int) -> int:
            milliseconds = int((time.time() - days_ago * 86_400) * 1000)
            return self.deliver((body, headers | {"countersign-record-time": str(milliseconds)}))

        assert deliver(days_ago=61) == 422
        self.assert_applied()

        assert deliver(days_ago=59) == self.acknowledged
        self.assert_applied("e-1")

    def test_a_handler_that_swallows_an_sql_error_is_not_acknowledged(self) -> None:
        assert self.deliver(webhook("swallowed")) == 500
        self.assert_applied()


class TestNestjsCls(Recipe):
    command = ("node", f"{HERE}/nestjs/dist/nestjs-cls.js")


class TestNestjsClsWithHandle(Recipe):
    command = (*TestNestjsCls.command, "handle")


class TestTypeormTransactional(Recipe):
    command = ("node", f"{HERE}/nestjs/dist/typeorm-transactional.js")


class TestMicronaut(Recipe):
    command = (
        "java", "-XX:TieredStopAtLevel=1",
        "-cp", f"{HERE}/micronaut/target/classes:{HERE}/micronaut/target/dependency/*", "shop.Application")

    def test_a_checked_exception_rolls_back(self) -> None:
        assert self.deliver(webhook("declined")) == 500
        self.assert_applied()


class TestRails(PlainSqlRecipe):
    command = ("puma", "--environment", "production", "--bind", "tcp://127.0.0.1:{port}", f"{HERE}/rails/config.ru")

    def test_the_query_cache_answers_no_call(self) -> None:
        assert self.app.post("/repetitions", *webhook()) == 204

        assert self.app.column(RECEIPTS) == ["e-1"]
        assert len(self.app.column(ENVELOPES)) == 2


class TestPdo(PlainSqlRecipe):
    command = ("php", "-d", "display_errors=1", "-S", "127.0.0.1:{port}", f"{HERE}/pdo/index.php")

    def test_a_handler_that_exits_is_not_acknowledged(self) -> None:
        assert self.deliver(webhook("exits")) == 500
        self.assert_applied()


def test_the_guides_code_comes_from_the_applications() -> None:
    patterns = ("nestjs/src/*.ts", "micronaut/pom.xml", "micronaut/src/**/*.java", "rails/*.r[bu]", "pdo/*.php")
    sources = [file.read_text("utf-8") for pattern in patterns for file in HERE.glob(pattern)]
    code = " ".join(" ".join(sources).split())

    for guide, count in {"nestjs.md": 6, "micronaut.md": 5, "sql.md": 11}.items():
        blocks = re.findall(r"^```\w+\n(.*?)^```$", (GUIDES / guide).read_text("utf-8"), re.DOTALL | re.MULTILINE)
        assert len(blocks) == count, guide
        for block in blocks:
            assert " ".join(block.split()) in code, block
