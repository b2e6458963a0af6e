"""Consumers of what the real relay sends: three Kafka clients in every wire format, and a webhook receiver."""

import asyncio
import base64
import json
import os
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from datetime import datetime, timedelta, timezone
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Any
from uuid import uuid4

import aiokafka
import kafka
import psycopg
import pytest
from confluent_kafka import Consumer, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from standardwebhooks import Webhook

from countersign import Event, Inbox, MalformedEvent, Outbox

from frameworks import wait_until

BROKERS = {"bootstrap.servers": os.environ["COUNTERSIGN_TEST_KAFKA_BOOTSTRAP"]}
FORMATS = ["envelope", "payload", "cloudevents", "cloudevents-structured"]
SECRET = "whsec_" + base64.b64encode(os.urandom(32)).decode()


def handle_webhook(url: str, body: bytes, headers: dict[str, str]) -> None:
    inbox = Inbox("billing")

    Webhook(SECRET).verify(body, headers)
    event = Event.from_webhook(body)
    with psycopg.connect(url) as connection:
        if inbox.receive(connection, event):
            connection.execute("INSERT INTO bills VALUES (%s, %s)", [event.aggregate_id, event.payload["total"]])


def handle_record(url: str, consumer: Consumer, message: Message) -> None:
    inbox = Inbox("shipping")
    with psycopg.connect(url, autocommit=True) as connection:
        event = Event.from_kafka(message)
        with connection.transaction():
            if inbox.receive(connection, event):
                connection.execute("INSERT INTO shipments VALUES (%s)", [event.aggregate_id])
        consumer.commit(message, asynchronous=False)


@pytest.fixture
def topic() -> Iterator[Callable[[], str]]:
    """Creates topics."""
    admin, names = AdminClient(BROKERS), []

    def create() -> str:
        names.append(f"client-python-{uuid4().hex}")
        admin.create_topics([NewTopic(names[-1], 1, 1)])[names[-1]].result()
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
        Thread(target=server.serve_forever, daemon=True).start()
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

        consumer, messages = read(stack, list(topics.values()), len(expected))
        events = [Event.from_kafka(message) for message in messages]
        assert {e.id: (e.contract, e.version, e.aggregate_id, e.tenant_id, e.payload) for e in events} == expected
        assert all(abs(datetime.now(timezone.utc) - event.written_at) < timedelta(hours=1) for event in events)
        for read_records in (read_with_kafka_python, read_with_aiokafka):
            records = read_records(list(topics.values()), len(expected))
            assert {e.id: e for e in map(Event.from_kafka, records)} == {e.id: e for e in events}
        for message in messages * 2:
            handle_record(url, consumer, message)
        assert sorted(row[0] for row in database.execute("SELECT * FROM shipments")) == sorted([*FORMATS, "erased"])

        wait_until(lambda: requests)
        handle_webhook(url, *requests[0])
        assert database.execute("SELECT * FROM bills").fetchall() == [("payload", 42)]
        assert Event.from_webhook(requests[0][0]).id == requests[0][1]["webhook-id"]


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
