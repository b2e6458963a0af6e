/** Consumers of what the real relay sends: kafkajs in every wire format, and a webhook receiver. */

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { randomBytes, randomUUID } from "node:crypto";
import { once } from "node:events";
import { mkdirSync, writeFileSync } from "node:fs";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { setTimeout } from "node:timers/promises";
import { inspect } from "node:util";
import express from "express";
import kafkajs, { type KafkaMessage } from "kafkajs";
import type pg from "pg";
import postgres from "postgres";
import { z } from "zod";
import {
  EventType, fromKafka, fromWebhook, type Handler, HandlerMismatch, type Handlers, Inbox, isPermanentFailure, MalformedEvent, on, Outbox, sqlstate,
} from "../src/countersign.js";
import { signedWebhook } from "../src/testing.js";
import { CONTRACTS, emptyDatabase, shopDatabase, temporaryDirectory, waitUntil } from "./database.js";
import { guidePool } from "./frameworks.js";

const BROKER = process.env["COUNTERSIGN_TEST_KAFKA_BOOTSTRAP"]!;
const FORMATS = ["cloudevents", "cloudevents-structured", "envelope", "payload"];
const SECRET = `whsec_${randomBytes(32).toString("base64")}`;
const kafka = new kafkajs.Kafka({ brokers: [BROKER], logLevel: kafkajs.logLevel.NOTHING, connectionTimeout: 30_000 });
const contractOf = (format: string): string => `shop.${format.split("-").at(-1)}.placed`;

/** The Express recipe. */
async function receiver(pool: pg.Pool, handlers: Handlers<pg.PoolClient>): Promise<express.Express> {
  const [app, inbox] = [express(), new Inbox("billing")];
  await inbox.checkHandlers(pool, handlers);
  app.post("/events", express.raw({ type: "*/*", limit: "2mb" }), async (request, response) => {
    const { status, text } = await inbox.handleWebhook(SECRET, request.headers, request.body as Buffer, pool, handlers);
    response.status(status).type("text").send(text);
  });
  return app;
}

/** Starts the recipe with a handler that also reads through the pool, and returns its port. */
async function listen(cleanups: (() => unknown)[], url: string, type: EventType, beforeRead?: () => Promise<void>): Promise<number> {
  const pool = guidePool(url);
  const app = await receiver(pool, [on(type, async (client, event) => {
    await beforeRead?.();
    await pool.query("SELECT 1");
    await client.query("INSERT INTO bills VALUES ($1)", [event.aggregateId]);
  })]);
  const server = app.listen(0, "127.0.0.1");
  cleanups.push(() => pool.end(), () => server.close());
  await once(server, "listening");
  return (server.address() as AddressInfo).port;
}

const PARENT_WAIT_MILLIS = 5 * 60_000;
const orphanedSince = new Map<string, number>();

function parentMayArrive(error: unknown, source: string): boolean {
  if (sqlstate(error) !== "23503") {
    return false;
  }
  orphanedSince.set(source, orphanedSince.get(source) ?? Date.now());
  return Date.now() - orphanedSince.get(source)! < PARENT_WAIT_MILLIS;
}

const ship: Handler<postgres.TransactionSql> = async (tx, event) => {
  await tx`INSERT INTO shipments VALUES (${event.aggregateId ?? null})`;
};

/** The KafkaJS recipe. It resolves once the consumer runs, and returns a function that stops it. */
async function consume(
  sql: postgres.Sql, groupId: string, topics: string[], deadLetterTopic: string,
  handlers: Handler<postgres.TransactionSql> | Handlers<postgres.TransactionSql> = ship,
): Promise<() => Promise<void>> {
  const [inbox, contracts] = [new Inbox("shipping"), CONTRACTS];

  async function processRecord(message: KafkaMessage, source: string): Promise<void> {
    try {
      await inbox.handle(sql, fromKafka(message), handlers);
    } catch (error) {
      if (!isPermanentFailure(error) || parentMayArrive(error, source)) {
        throw error;
      }
      const reason = sqlstate(error) ?? (error as Error).name;
      const headers = { ...message.headers, "dead-letter-source": source, "dead-letter-reason": reason };
      await producer.send({ topic: deadLetterTopic, messages: [{ key: message.key, value: message.value, headers }] });
      console.warn(`dead-lettered ${source}: ${reason}`);
    }
    orphanedSince.delete(source);
  }

  await inbox.checkHandlers(sql, handlers, contracts);

  const producer = kafka.producer();
  const consumer = kafka.consumer({ groupId, maxWaitTimeInMs: 500 });
  consumer.on(consumer.events.CRASH, ({ payload }) => {
    if (!payload.restart) {
      console.error(`the consumer has stopped: ${payload.error.message}`);
      process.exit(1);
    }
  });
  await producer.connect();
  await consumer.subscribe({ topics, fromBeginning: true });
  await consumer.run({
    eachBatchAutoResolve: false, // KafkaJS commits only the resolved offsets, and fetches the rest again
    eachBatch: async (delivery) => {
      const { topic, partition, messages } = delivery.batch;
      for (const message of messages) {
        if (!delivery.isRunning() || delivery.isStale()) {
          return;
        }
        const source = `${topic}/${partition}/${message.offset}`;
        try {
          await processRecord(message, source);
        } catch (error) {
          console.warn(`will retry ${source}: ${String(error)}`);
          return setTimeout(1000);
        }
        delivery.resolveOffset(message.offset);
        await delivery.heartbeat();
      }
    },
  });
  return () => consumer.disconnect().finally(() => producer.disconnect());
}

/** Returns a list of functions that run after the test, last first. */
function cleanupsOf(t: TestContext): (() => unknown)[] {
  const cleanups: (() => unknown)[] = [];
  t.after(async () => {
    for (const cleanup of cleanups.reverse()) {
      await cleanup();
    }
  });
  return cleanups;
}

async function createTopics(cleanups: (() => unknown)[], configs: kafkajs.ITopicConfig[]): Promise<kafkajs.Admin> {
  const [admin, topics] = [kafka.admin(), configs.map(({ topic }) => topic)];
  cleanups.push(() => admin.deleteTopics({ topics }).finally(() => admin.disconnect()));
  await admin.createTopics({ topics: configs.map((config) => ({ ...config, numPartitions: 1 })), waitForLeaders: false, timeout: 60_000 });
  await waitUntil(async () => (await admin.listTopics()).filter((topic) => topics.includes(topic)).length === topics.length);
  return admin;
}

async function read(topics: string[], count: number): Promise<KafkaMessage[]> {
  const [consumer, messages] = [kafka.consumer({ groupId: randomUUID(), maxWaitTimeInMs: 200 }), [] as KafkaMessage[]];
  try {
    await consumer.subscribe({ topics, fromBeginning: true });
    await consumer.run({ eachMessage: ({ message }) => Promise.resolve(void messages.push(message)) });
    await waitUntil(() => messages.length >= count);
    return messages;
  } finally {
    await consumer.disconnect();
  }
}

/** A destination and a contract for each format and for tombstones, and a webhook subscription. */
function writeProject(directory: string, prefix: string, port: number): void {
  const destinations = FORMATS.map((name) => `[destinations.${name}]\ntopic = "${prefix}${name}"\nformat = "${name}"\ncompaction = "allowed"`);
  writeFileSync(join(directory, "countersign.toml"), `
    environment = "development"
    database = "secret://env/DATABASE_URL"
    contracts = "contracts"
    kafka.brokers = ["${BROKER}"]
    [subscriptions.billing-${randomBytes(8).toString("hex")}]
    destination = "payload"
    contracts = ["shop.payload.placed"]
    url = "http://127.0.0.1:${port}/events"
    secret = "secret://env/BILLING_SECRET"
    ${destinations.join("\n")}`);
  mkdirSync(join(directory, "contracts"));
  const contracts = FORMATS.map((name) => [contractOf(name), `destination = "${name}"`]);
  for (const [contract, settings] of [...contracts, ["shop.order.erased", 'destination = "envelope"\ntombstone = true']]) {
    writeFileSync(join(directory, `contracts/${contract}.v1.toml`), `aggregate = "order"\n${settings}`);
    writeFileSync(join(directory, `contracts/${contract}.v1.schema.json`), JSON.stringify({
      $schema: "https://json-schema.org/draft/2020-12/schema",
      type: "object", properties: { total: { type: "number" } }, additionalProperties: false,
    }));
  }
}

test("relayed events are applied once", async (t) => {
  const cleanups = cleanupsOf(t);
  const { url, column, drop } = await emptyDatabase();
  const sql = postgres(url);
  cleanups.push(drop, () => sql.end());

  const port = await listen(cleanups, url, new EventType(contractOf("payload"), z.object({ total: z.number() })));

  const prefix = `client-typescript-${randomUUID()}-`;
  const topics = FORMATS.map((name) => prefix + name);
  await createTopics(cleanups, topics.map((topic) => ({ topic })));

  const options = { cwd: temporaryDirectory(t), env: { ...process.env, DATABASE_URL: url, BILLING_SECRET: SECRET } };
  writeProject(options.cwd, prefix, port);
  execFileSync("countersign", ["migrate"], options);
  execFileSync("countersign", ["contracts", "publish"], options);
  await column("CREATE TABLE bills (id text); CREATE TABLE shipments (id text)");

  const outbox = new Outbox(join(options.cwd, "contracts"));
  const expected: Record<string, unknown[]> = {};
  await sql.begin(async (tx) => {
    for (const name of FORMATS) {
      const id = await outbox.append(tx, contractOf(name), name, 1, { total: 42 }, { tenantId: "acme" });
      expected[id] = [contractOf(name), 1, name, "acme", { total: 42 }];
    }
    expected[await outbox.append(tx, "shop.order.erased", "tombstone", 1, {})] = ["shop.order.erased", 1, "tombstone", undefined, null];
  });
  const relay = spawn("countersign", ["serve"], { ...options, stdio: ["ignore", "ignore", "inherit"] });
  const exited = once(relay, "exit");
  cleanups.push(() => (relay.kill("SIGKILL"), exited));

  const messages = await read(topics, Object.keys(expected).length);
  cleanups.push(await consume(sql, prefix, topics, `${prefix}unused`));
  await waitUntil(async () => (await column("SELECT id FROM shipments")).length >= messages.length);
  await waitUntil(async () => (await column("SELECT id FROM bills")).length > 0);

  const events = messages.map(fromKafka);
  assert.deepEqual(Object.fromEntries(events.map((e) => [e.id, [e.contract, e.version, e.aggregateId, e.tenantId, e.payload]])), expected);
  assert.ok(events.every((event) => Math.abs(Date.now() - event.writtenAt!.getTime()) < 3_600_000));
  assert.deepEqual((await column("SELECT id FROM shipments")).sort(), [...FORMATS, "tombstone"]);
  assert.deepEqual(await column("SELECT id FROM bills"), ["payload"]);
});

test("the Express recipe applies 32 concurrent events and the largest event once", async (t) => {
  const cleanups = cleanupsOf(t);
  const { url, column, drop } = await shopDatabase();
  cleanups.push(drop);
  await column("CREATE TABLE bills (id text PRIMARY KEY)");
  t.mock.method(console, "warn", () => undefined);
  let arrived = 0;
  const OrderPlaced = new EventType("shop.order.placed", z.object({ customer: z.string() }));
  const port = await listen(cleanups, url, OrderPlaced, () => (arrived++, waitUntil(() => arrived >= 32)));
  const post = async (request: RequestInit): Promise<number> => (await fetch(`http://127.0.0.1:${port}/events`, request)).status;
  const signed = (aggregateId: string, bytes = 0): RequestInit =>
    signedWebhook(SECRET, { contract: "shop.order.placed", aggregateId, payload: { customer: "x".repeat(bytes) } });
  const requests = Array.from({ length: 32 }, (_, index) => signed(`order-${index}`, index === 0 ? 1_048_588 : 0));
  // As a subscription does, it retries a 500, which is the answer if a connection takes too long.
  await Promise.all(requests.map((request) => waitUntil(async () => (await post(request)) !== 500)));
  assert.deepEqual([await post(requests[0]!), await post(signed("order-1")), await post({ ...signed("a"), body: "{}" })], [200, 422, 401]);
  assert.deepEqual(await column("SELECT count(*) FROM bills UNION ALL SELECT count(*) FROM countersign.inbox_receipt"), ["32", "32"]);
});

test("the KafkaJS recipe exits on a codec that it lacks", async (t) => {
  const cleanups = cleanupsOf(t);
  const topic = `client-typescript-${randomUUID()}`;
  await createTopics(cleanups, [{ topic, configEntries: [{ name: "compression.type", value: "lz4" }] }]);
  const producer = kafka.producer();
  await producer.connect();
  await producer.send({ topic, messages: [{ value: "{}" }] }).finally(() => producer.disconnect());
  const [exit, log] = [t.mock.method(process, "exit", () => undefined), t.mock.method(console, "error", () => undefined)];
  cleanups.push(await consume(undefined as never, topic, [topic], `${topic}-unused`));
  await waitUntil(() => exit.mock.callCount() > 0);
  assert.deepEqual(exit.mock.calls[0]!.arguments, [1]);
  assert.match(String(log.mock.calls.at(-1)!.arguments), /LZ4/);
});

test("the KafkaJS recipe dead-letters poison messages and retries temporary failures", async (t) => {
  const cleanups = cleanupsOf(t);
  const { url, column, drop } = await shopDatabase();
  const sql = postgres(url);
  cleanups.push(drop, () => sql.end({ timeout: 1 }));
  // The first attempt to insert "b" loses its connection.
  await column(`CREATE SEQUENCE attempts;
    CREATE TABLE shipments (id text NOT NULL CHECK (id <> 'hunter2'), position serial, CHECK (CASE WHEN id <> 'b' OR id IS NULL THEN true
      WHEN nextval('attempts') > 1 THEN true ELSE pg_terminate_backend(pg_backend_pid()) AND pg_sleep(60) IS NULL END))`);
  const topic = `client-typescript-${randomUUID()}`;
  const [rejecting, deadLetters] = [`${topic}-rejecting`, `${topic}-dead-letters`];
  const admin = await createTopics(cleanups,
    [{ topic }, { topic: deadLetters }, { topic: rejecting, configEntries: [{ name: "max.message.bytes", value: "1" }] }]);
  const envelope = (eventId: string, id: string): string => JSON.stringify({ eventId, aggregate: { id }, payload: {} });
  const poison = [envelope("e-2", "hunter2"), "hunter2", envelope("e-1", "other"), envelope("e-3", "\0"), '{"eventId":"e-4","aggregate":{},"payload":{}}'];
  const values = [envelope("e-1", "a"), ...poison, envelope("e-5", "b"), envelope("e-1", "a"), envelope("e-6", "c")];
  const producer = kafka.producer();
  await producer.connect();
  await producer.send({ topic, messages: values.map((value) => ({ key: "key", value, headers: { origin: "test" } })) })
    .finally(() => producer.disconnect());
  const warn = t.mock.method(console, "warn", () => undefined);
  const warnings = (): string[] => warn.mock.calls.map((call) => String(call.arguments[0]));
  const offset = async (): Promise<string> => (await admin.fetchOffsets({ groupId: topic, topics: [topic] }))[0]!.partitions[0]!.offset;
  const shipments = (): Promise<unknown[]> => column("SELECT id FROM shipments ORDER BY position");

  const unavailable = postgres(url, { connection: { TimeZone: "Nowhere/Else" } });
  cleanups.push(() => unavailable.end({ timeout: 1 }));
  const stopWaiting = await consume(unavailable, topic, [topic], deadLetters);
  await waitUntil(() => warnings().some((line) => line.includes(`${topic}/0/0:`))).finally(stopWaiting);
  assert.equal(await offset(), "-1");

  const stop = await consume(sql, topic, [topic], rejecting);
  await waitUntil(() => warnings().filter((line) => line.includes(`${topic}/0/1:`)).length >= 2).finally(stop);
  assert.deepEqual([await offset(), await shipments()], ["1", ["a"]]);

  cleanups.push(await consume(sql, topic, [topic], deadLetters));
  await waitUntil(async () => (await offset()) === String(values.length));
  assert.deepEqual(await shipments(), ["a", "b", "c"]);
  assert.deepEqual(await column("SELECT last_value FROM attempts"), ["2"]);
  const reasons = ["23514", "MalformedEvent", "IdentityCollision", "22021", "23502"];
  assert.deepEqual(
    (await read([deadLetters], poison.length)).map(({ key, value, headers }) => [key, value, ...Object.values(headers!)].map(String)),
    poison.map((value, index) => ["key", value, "test", `${topic}/0/${index + 1}`, reasons[index]]));
  assert.equal(warnings().filter((line) => line.startsWith("dead-lettered")).length, poison.length);
  assert.doesNotMatch(warnings().join(), /hunter2/);
});

test("the KafkaJS recipe waits a bounded time for a parent from another topic", async (t) => {
  const cleanups = cleanupsOf(t);
  const { url, column, drop } = await shopDatabase();
  const sql = postgres(url);
  cleanups.push(drop, () => sql.end({ timeout: 1 }));
  await column(`CREATE TABLE shipments (id text PRIMARY KEY,
    parent text GENERATED ALWAYS AS (nullif(split_part(id, '/', 1), id)) STORED REFERENCES shipments)`);
  const children = `client-typescript-${randomUUID()}`;
  const [parents, deadLetters] = [`${children}-parents`, `${children}-dead-letters`];
  await createTopics(cleanups, [children, parents, deadLetters].map((topic) => ({ topic })));
  const producer = kafka.producer();
  await producer.connect();
  cleanups.push(() => producer.disconnect());
  const send = (topic: string, ...ids: string[]): Promise<unknown> =>
    producer.send({ topic, messages: ids.map((id) => ({ value: JSON.stringify({ eventId: id, aggregate: { id }, payload: {} }) })) });
  const warn = t.mock.method(console, "warn", () => undefined);
  const logged = (text: string): boolean => warn.mock.calls.some((call) => String(call.arguments[0]).includes(text));

  await send(children, "a/1", "missing/1", "a/2");
  cleanups.push(await consume(sql, children, [children, parents], deadLetters));
  await waitUntil(() => logged(`${children}/0/0`));
  assert.ok(!logged("dead-lettered"));

  await send(parents, "a");
  await waitUntil(() => logged(`will retry ${children}/0/1`));
  orphanedSince.set(`${children}/0/1`, Date.now() - PARENT_WAIT_MILLIS);

  await waitUntil(async () => (await column("TABLE shipments")).length === 3);
  assert.ok(logged(`dead-lettered ${children}/0/1: 23503`));
  assert.equal(orphanedSince.size, 0);
});

test("reads a record from Debezium's outbox router", () => {
  const headers = { id: [Buffer.from("old"), Buffer.from("debezium-1")], reason: null, parsed: {} as never, binary: Buffer.from([255]) };
  const event = fromKafka({ value: Buffer.from('{"total":1}'), headers, timestamp: "-1" });
  assert.deepEqual([event.id, event.contract, event.writtenAt, event.payload], ["debezium-1", undefined, undefined, { total: 1 }]);
});

test("rejects what is not an event, without quoting it", () => {
  const malformed = (error: unknown): boolean => error instanceof MalformedEvent && !inspect(error).includes("hunter2");
  const structured = { "content-type": "application/cloudevents+json" };
  const records = [['{"hunter2":1}'], ["hunter2", { id: "e-1" }], [null], ['["hunter2"]', structured], ['{"id":7}', structured]] as const;
  for (const [value, headers] of records) {
    assert.throws(() => fromKafka({ value: value && Buffer.from(value), headers, timestamp: "1" }), malformed);
  }
  for (const body of ["", "null", "{}", "hunter2", Buffer.from([255]), '{"aggregate":{"id":"a"},"payload":{}}']) {
    assert.throws(() => fromWebhook(body), malformed);
  }
});

test("a wrong argument does not look like a poison message", () => {
  assert.throws(() => fromWebhook({ eventId: "e-1" } as never), /TypeError: .*raw request body/);
  assert.throws(() => fromKafka({ topic: "orders", message: {} } as never), /TypeError: .*KafkaJS message/);
  const message = { value: Buffer.from("{}"), headers: { id: "e-1" }, timestamp: "1" };
  for (const value of [{ total: 1 }, [1], 7]) {
    assert.throws(() => fromKafka({ ...message, value } as never), /TypeError: .*original value/);
  }
  for (const headers of [[message.headers], new Map([["id", "e-1"]])]) {
    assert.throws(() => fromKafka({ ...message, headers } as never), /TypeError: .*KafkaJS message/);
  }
});

test("a misspelled handler stops the recipe before it consumes", async (t) => {
  const { url, drop } = await emptyDatabase();
  const sql = postgres(url);
  t.after(() => sql.end().then(drop));

  await assert.rejects(consume(sql, randomUUID(), [], "unused", { "shop.order.plcaed": ship }), HandlerMismatch);
});
