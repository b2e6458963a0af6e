"""Consumers of what the real relay sends: three Kafka clients in every wire format, and a webhook receiver."""

import asyncio
import base64
import json
import logging
import os
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from uuid import uuid4

import aiokafka
import kafka
import psycopg
import pytest
from confluent_kafka import Consumer, KafkaException, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from psycopg_pool import ConnectionPool

from countersign import Event, HandlerMismatch, Inbox, MalformedEvent, Outbox, is_permanent_failure, sqlstate

from frameworks import wait_until
from test_countersign import CONTRACTS

BROKERS = {"bootstrap.servers": os.environ["COUNTERSIGN_TEST_KAFKA_BOOTSTRAP"]}
FORMATS = ["envelope", "payload", "cloudevents", "cloudevents-structured"]
SECRET = "whsec_" + base64.b64encode(os.urandom(32)).decode()
log = logging.getLogger(__name__)
Handler = Callable[[psycopg.Connection, Event], None]


def handle_webhook(url: str, body: bytes, headers: dict[str, str]) -> None:
    inbox = Inbox("billing")

    def bill(connection: psycopg.Connection, event: Event) -> None:
        connection.execute("INSERT INTO bills VALUES (%s, %s)", [event.aggregate_id, event.payload["total"]])

    with psycopg.connect(url) as connection:
        assert inbox.handle_webhook(SECRET, headers, body, connection, bill).status == 200


def ship(connection: psycopg.Connection, event: Event) -> None:
    connection.execute("INSERT INTO shipments VALUES (%s)", [event.aggregate_id])


PARENT_WAIT_SECONDS = 300
orphaned_since: dict[str, float] = {}


def parent_may_arrive(error: Exception, source: str) -> bool:
    if sqlstate(error) != "23503":
        return False
    return time.monotonic() - orphaned_since.setdefault(source, time.monotonic()) < PARENT_WAIT_SECONDS


def consume(
    pool: ConnectionPool, group: str, topics: list[str], dead_letter_topic: str, stop: threading.Event, apply: Handler,
) -> None:
    """The confluent-kafka recipe."""
    inbox, contracts = Inbox("shipping"), CONTRACTS

    def process(message: Message, source: str) -> None:
        try:
            event = Event.from_kafka(message)
            with pool.connection() as connection:
                inbox.handle(connection, event, apply)
            return
        except Exception as error:
            if not is_permanent_failure(error) or parent_may_arrive(error, source):
                raise
            reason = type(error).__name__
        added = [("dead-letter-source", source), ("dead-letter-reason", reason)]
        reports = []
        producer.produce(
            dead_letter_topic, message.value(), message.key(), headers=[*(message.headers() or []), *added],
            on_delivery=lambda failure, _: reports.append(failure))
        producer.flush()  # does not raise if the delivery fails
        if reports[0] is not None:
            raise KafkaException(reports[0])
        log.warning("dead-lettered %s: %s", source, reason)

    with pool.connection() as connection:
        inbox.check_handlers(connection, apply, contracts)

    producer = Producer({**BROKERS, "message.timeout.ms": 30_000})
    consumer = Consumer({**BROKERS, "group.id": group, "enable.auto.commit": False, "auto.offset.reset": "earliest"})
    with closing(consumer):
        consumer.subscribe(topics)
        while not stop.is_set():
            if (message := consumer.poll(1)) is None:
                continue
            if error := message.error():
                if error.fatal():
                    raise KafkaException(error)
                log.warning("cannot fetch: %s", error)
                continue
            source = f"{message.topic()}/{message.partition()}/{message.offset()}"
            try:
                process(message, source)
                orphaned_since.pop(source, None)
                consumer.commit(message, asynchronous=False)
            except Exception as error:
                log.warning("will retry %s: %r", source, error)
                consumer.seek(TopicPartition(message.topic(), message.partition(), message.offset()))
                stop.wait(1)


@contextmanager
def consuming(url: str, group: str, topics: list[str], dead_letter_topic: str, apply: Handler = ship) -> Iterator[None]:
    stop = threading.Event()
    with ConnectionPool(url, min_size=1, open=True) as pool, ThreadPoolExecutor() as executor:
        stopped = executor.submit(consume, pool, group, topics, dead_letter_topic, stop, apply)
        try:
            yield
        finally:
            stop.set()
            stopped.result()


def test_a_misspelled_handler_stops_the_recipe_before_it_consumes(url: str) -> None:
    stop = threading.Event()
    stop.set()
    with ConnectionPool(url, min_size=1) as pool, pytest.raises(HandlerMismatch, match="nearest is shop.order.placed"):
        consume(pool, uuid4().hex, ["unused"], "unused", stop, {"shop.order.plcaed": ship})


@pytest.fixture
def topic() -> Iterator[Callable[..., str]]:
    """Creates topics."""
    admin, names = AdminClient(BROKERS), []

    def create(config: dict[str, str] | None = None) -> str:
        names.append(f"client-python-{uuid4().hex}")
        admin.create_topics([NewTopic(names[-1], 1, 1, config=config or {})])[names[-1]].result()
        wait_until(lambda: names[-1] in admin.list_topics(timeout=60).topics)
        return names[-1]

    yield create
    for deleted in admin.delete_topics(names).values():
        deleted.result()


def read(stack: ExitStack, topics: list[str], count: int) -> tuple[Consumer, list[Message]]:
    consumer = Consumer({**BROKERS, "group.id": uuid4().hex, "enable.auto.commit": False})
    stack.callback(consumer.close)
    consumer.assign([TopicPartition(name, 0, 0) for name in topics])
    messages = consumer.consume(count, timeout=90)
    assert [message.error() for message in messages] == [None] * count
    return consumer, messages


def read_with_kafka_python(topics: list[str], count: int, **options: Any) -> list[Any]:
    consumer = kafka.KafkaConsumer(
        bootstrap_servers=BROKERS["bootstrap.servers"], auto_offset_reset="earliest", consumer_timeout_ms=90_000,
        **options)
    try:
        consumer.assign([kafka.TopicPartition(name, 0) for name in topics])
        return [next(consumer) for _ in range(count)]
    finally:
        consumer.close()


def read_with_aiokafka(topics: list[str], count: int, **options: Any) -> list[Any]:
    async def fetch() -> list[Any]:
        async with aiokafka.AIOKafkaConsumer(
            *topics, bootstrap_servers=BROKERS["bootstrap.servers"], auto_offset_reset="earliest", **options,
        ) as consumer:
            return [await consumer.getone() for _ in range(count)]

    return asyncio.run(asyncio.wait_for(fetch(), 90))


def write_project(directory: Path, topics: dict[str, str], port: int) -> None:
    """A destination and a contract for each format and for tombstones, and a webhook subscription."""
    profile = f"""
        environment = "development"
        database = "secret://env/DATABASE_URL"
        contracts = "contracts"
        kafka.brokers = ["{BROKERS["bootstrap.servers"]}"]
        [subscriptions.billing-{uuid4().hex}]
        destination = "payload"
        contracts = ["shop.payload.placed"]
        url = "http://127.0.0.1:{port}/events"
        secret = "secret://env/BILLING_SECRET"
    """
    contracts = {f"shop.{name.split('-')[-1]}.placed": f'destination = "{name}"' for name in topics}
    contracts["shop.order.erased"] = 'destination = "envelope"\ntombstone = true'
    for name, topic in topics.items():
        profile += f'\n[destinations.{name}]\ntopic = "{topic}"\nformat = "{name}"\ncompaction = "allowed"'
    (directory / "countersign.toml").write_text(profile)
    (directory / "contracts").mkdir()
    for contract, settings in contracts.items():
        (directory / f"contracts/{contract}.v1.toml").write_text(f'aggregate = "order"\n{settings}')
        (directory / f"contracts/{contract}.v1.schema.json").write_text(
            '{"$schema": "https://json-schema.org/draft/2020-12/schema", "type": "object",'
            ' "properties": {"total": {"type": "number"}}, "additionalProperties": false}')


def test_relayed_events_are_applied_once(empty_url: str, topic: Callable[[], str], tmp_path: Path) -> None:
    url, requests = empty_url, []

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            request = self.rfile.read(int(self.headers["content-length"])), dict(self.headers)
            handle_webhook(url, *request)
            requests.append(request)
            self.send_response(204)
            self.end_headers()

    with ExitStack() as stack:
        server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Receiver))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        stack.callback(server.shutdown)
        topics = {name: topic() for name in FORMATS}
        write_project(tmp_path, topics, server.server_port)
        process = {"cwd": tmp_path, "env": {**os.environ, "DATABASE_URL": url, "BILLING_SECRET": SECRET}}
        subprocess.run(["countersign", "migrate"], check=True, **process)
        subprocess.run(["countersign", "contracts", "publish"], check=True, **process)

        outbox, expected = Outbox(tmp_path / "contracts"), {}
        database = stack.enter_context(psycopg.connect(url, autocommit=True))
        with database.transaction():
            database.execute("CREATE TABLE bills (id text, total numeric); CREATE TABLE shipments (id text)")
            for name in FORMATS:
                contract = f"shop.{name.split('-')[-1]}.placed"
                event_id = outbox.append(database, contract, name, 1, {"total": 42}, tenant_id="acme")
                expected[event_id] = contract, 1, name, "acme", {"total": 42}
            event_id = outbox.append(database, "shop.order.erased", "erased", 1, {})
            expected[event_id] = "shop.order.erased", 1, "erased", None, None
        relay = stack.enter_context(subprocess.Popen(["countersign", "serve"], **process))
        stack.callback(relay.kill)

        _, messages = read(stack, list(topics.values()), len(expected))
        events = [Event.from_kafka(message) for message in messages]
        assert {e.id: (e.contract, e.version, e.aggregate_id, e.tenant_id, e.payload) for e in events} == expected
        assert all(abs(datetime.now(UTC) - event.written_at) < timedelta(hours=1) for event in events)
        assert all((e.correlation_id, e.sequence, e.event_index) == (e.id, 1, 0) and e.occurred_at for e in events)
        for read_records in (read_with_kafka_python, read_with_aiokafka):
            records = read_records(list(topics.values()), len(expected))
            assert {e.id: e for e in map(Event.from_kafka, records)} == {e.id: e for e in events}
        with consuming(url, uuid4().hex, list(topics.values()), topic()):
            wait_until(lambda: database.execute("SELECT * FROM shipments").rowcount >= len(expected))
        assert sorted(row[0] for row in database.execute("SELECT * FROM shipments")) == sorted([*FORMATS, "erased"])

        wait_until(lambda: requests)
        handle_webhook(url, *requests[0])
        assert database.execute("SELECT * FROM bills").fetchall() == [("payload", 42)]
        assert Event.from_webhook(requests[0][0]).id == requests[0][1]["webhook-id"]


def test_the_recipe_dead_letters_poison_messages_and_retries_temporary_failures(
    url: str, query: Callable[..., list[Any]], topic: Callable[..., str], caplog: pytest.LogCaptureFixture,
) -> None:
    def envelope(event_id: str, aggregate_id: object) -> str:
        return json.dumps({"eventId": event_id, "aggregate": {"id": aggregate_id}, "payload": {}})

    poison = {
        envelope("e-2", "hunter2"): "CheckViolation", "hunter2": "MalformedEvent",
        envelope("e-1", "other"): "IdentityCollision", envelope("e-3", "\0"): "DataError",
        envelope("e-4", None): "NotNullViolation", envelope("e-7", "\ud800"): "UnicodeEncodeError",
        envelope("\ud800", "d"): "MalformedEvent", envelope("e-8", {"id": 1}): "MalformedEvent",
    }
    values = [envelope("e-1", "a"), *poison, envelope("e-5", "b"), envelope("e-1", "a"), envelope("e-6", "c")]
    name, rejecting, dead_letters = topic(), topic({"max.message.bytes": "1"}), topic()
    producer = Producer({**BROKERS, "enable.idempotence": True})  # keeps the order if the new topic needs retries
    for value in values:
        producer.produce(name, value, "key", headers={"origin": "test"})
    assert producer.flush(90) == 0

    with ExitStack() as stack:
        database = stack.enter_context(psycopg.connect(url, autocommit=True))
        # The first attempt to insert "b" loses its connection.
        database.execute("""CREATE SEQUENCE attempts;
            CREATE TABLE shipments (id text NOT NULL CHECK (id <> 'hunter2'), position serial, CHECK (CASE
                WHEN id <> 'b' THEN true WHEN nextval('attempts') > 1 THEN true
                ELSE pg_terminate_backend(pg_backend_pid()) AND pg_sleep(60) IS NULL END))""")
        stack.callback(database.execute, "DROP TABLE shipments; DROP SEQUENCE attempts")
        observer = stack.enter_context(closing(Consumer({**BROKERS, "group.id": name, "enable.auto.commit": False})))

        def offset() -> int:
            return observer.committed([TopicPartition(name, 0)], 60)[0].offset

        with consuming(url, name, [name], rejecting):
            wait_until(lambda: caplog.text.count(f"will retry {name}/0/1:") >= 2)
        assert (offset(), query("SELECT id FROM shipments")) == (1, ["a"])

        with consuming(url, name, [name], dead_letters):
            wait_until(lambda: offset() == len(values))
        assert query("SELECT id FROM shipments ORDER BY position") == ["a", "b", "c"]
        assert query("SELECT last_value FROM attempts") == [2]
        _, letters = read(stack, [dead_letters], len(poison))
        assert [[part.decode() for part in (m.key(), m.value(), *dict(m.headers()).values())] for m in letters] == [
            ["key", value, "test", f"{name}/0/{at}", reason] for at, (value, reason) in enumerate(poison.items(), 1)]
    assert caplog.text.count("dead-lettered") == len(poison)
    assert "MSG_SIZE_TOO_LARGE" in caplog.text
    assert "hunter2" not in caplog.text


def test_the_recipe_commits_no_offset_after_a_swallowed_error(
    url: str, query: Callable[..., list[Any]], topic: Callable[[], str], caplog: pytest.LogCaptureFixture,
) -> None:
    def apply(connection: psycopg.Connection, event: Event) -> None:
        connection.execute("INSERT INTO orders VALUES (%s)", [event.id])
        with suppress(psycopg.errors.UniqueViolation):
            connection.execute("INSERT INTO orders VALUES ('shared')")

    name, producer = topic(), Producer({**BROKERS, "enable.idempotence": True})
    for number in range(5):
        producer.produce(name, "{}", headers={"id": f"e-{number}"})
    assert producer.flush(90) == 0
    with closing(Consumer({**BROKERS, "group.id": name, "enable.auto.commit": False})) as observer:
        def offset() -> int:
            return observer.committed([TopicPartition(name, 0)], 60)[0].offset

        with consuming(url, name, [name], f"{name}-unused", apply):
            wait_until(lambda: offset() == 5 or "will retry" in caplog.text)
        assert (offset(), query("SELECT id FROM orders WHERE id <> 'shared'")) == (1, ["e-0"])
    assert f"will retry {name}/0/1: TransactionAborted" in caplog.text


def test_the_recipe_waits_a_bounded_time_for_a_parent_from_another_topic(
    empty_url: str, topic: Callable[[], str], caplog: pytest.LogCaptureFixture,
) -> None:
    children, parents, producer = topic(), topic(), Producer({**BROKERS, "enable.idempotence": True})

    def send(name: str, *ids: str) -> None:
        for one in ids:
            producer.produce(name, json.dumps({"eventId": one, "aggregate": {"id": one}, "payload": {}}))
        assert producer.flush(90) == 0

    subprocess.run(
        ["countersign", "migrate", "--only", "receipts", "--database", "secret://env/URL"],
        env={**os.environ, "URL": empty_url}, check=True)
    send(children, "a/1", "missing/1", "a/2")
    with psycopg.connect(empty_url, autocommit=True) as database:
        database.execute("""CREATE TABLE shipments (id text PRIMARY KEY,
            parent text GENERATED ALWAYS AS (nullif(split_part(id, '/', 1), id)) STORED REFERENCES shipments)""")
        with consuming(empty_url, children, [children, parents], topic()):
            wait_until(lambda: f"{children}/0/0" in caplog.text)
            assert "dead-lettered" not in caplog.text

            send(parents, "a")
            wait_until(lambda: f"will retry {children}/0/1" in caplog.text)
            orphaned_since[f"{children}/0/1"] -= PARENT_WAIT_SECONDS
            wait_until(lambda: database.execute("TABLE shipments").rowcount == 3)

    assert f"dead-lettered {children}/0/1: ForeignKeyViolation" in caplog.text
    assert orphaned_since == {}


def test_records_of_other_producers(topic: Callable[[], str]) -> None:
    name, producer = topic(), Producer(BROKERS)
    records: list[tuple[bytes | None, Any]] = [
        (b'{"total": 1}', [("id", b"debezium-1"), ("reason", None), ("binary", b"\xff")]),
        (b'{"secret": 1}', None),
        (b"secret", [("id", b"e-1")]),
        (None, None),
        (b'["secret"]', [("content-type", b"application/cloudevents+json")]),
        (b'{"id": 7}', [("content-type", b"application/cloudevents+json")]),
    ]
    for value, headers in records:
        producer.produce(name, value, headers=headers)
    assert producer.flush(90) == 0
    with ExitStack() as stack:
        _, (routed, *malformed) = read(stack, [name], len(records))
    event = Event.from_kafka(routed)
    assert (event.id, event.contract, event.payload) == ("debezium-1", None, {"total": 1})
    assert "total" not in repr(event)
    for read_records in (read_with_kafka_python, read_with_aiokafka):
        first, *others = read_records([name], len(records))
        assert Event.from_kafka(first) == event
        malformed += others
    for message in malformed:
        with pytest.raises(MalformedEvent) as error:
            Event.from_kafka(message)
        assert "secret" not in str(error.value)


@pytest.mark.parametrize("body", [b"", b"[]", b"{}", b"\xff", b'{"aggregate": {"id": "a"}, "payload": {}}'])
def test_rejects_a_body_that_is_no_envelope(body: bytes) -> None:
    with pytest.raises(MalformedEvent):
        Event.from_webhook(body)


def test_a_wrong_argument_is_not_a_malformed_event(topic: Callable[[], str]) -> None:
    name, producer = topic(), Producer(BROKERS)
    producer.produce(name, '{"secret": "é"}', headers={"id": "e-1"})
    assert producer.flush(90) == 0
    with ExitStack() as stack:
        consumer = Consumer({**BROKERS, "group.id": uuid4().hex, "enable.partition.eof": True})
        stack.callback(consumer.close)
        consumer.assign([TopicPartition(name, 0, 0)])
        message, end_of_partition = consumer.poll(90), consumer.poll(90)
    [text] = read_with_aiokafka([name], 1, value_deserializer=bytes.decode)
    [parsed] = read_with_aiokafka([name], 1, value_deserializer=json.loads)
    assert Event.from_kafka(text) == Event.from_kafka(message)

    mistakes = [(Event.from_kafka, one) for one in (parsed, end_of_partition, None, [message], message.value(), {})]
    mistakes += [(Event.from_webhook, one) for one in (parsed.value, None, message)]
    for parse, argument in mistakes:
        with pytest.raises(TypeError, match="expected") as error:
            parse(argument)
        assert "secret" not in str(error.value)


def test_a_text_body_has_the_content_of_its_bytes() -> None:
    body = json.dumps({"eventId": "e-1", "aggregate": {"id": "é"}, "payload": {}})
    assert Event.from_webhook(body) == Event.from_webhook(body.encode())
