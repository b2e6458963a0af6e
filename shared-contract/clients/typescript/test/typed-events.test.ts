/** Event types, handler sets and `causedBy`. */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { after, beforeEach, test } from "node:test";
import { inspect } from "node:util";
import knex from "knex";
import postgres from "postgres";
import { z } from "zod";
import {
  EventType, fromKafka, fromWebhook, type Handlers, Inbox, InvalidPayload, isPermanentFailure, MissingHandler, type NewEvent, on,
  type Options, Outbox, type ReceivedEvent, type StandardSchema, type TypedEvent,
} from "../src/countersign.js";
import { RecordingOutbox, signedWebhook } from "../src/testing.js";
import { CONTRACTS, ROOT, shopDatabase } from "./database.js";

const CONTRACT = "shop.order.placed";
const LATER = new Date("2100-01-01");
const Placed = new EventType(CONTRACT, z.object({ total: z.number() }), { version: 2 });
const Paid = new EventType("shop.order.paid", z.object({ at: z.string().transform((text) => Promise.resolve(new Date(text))) }));

const { url, column, drop } = await shopDatabase();
const sql = postgres(url);
const [outbox, inbox] = [new Outbox(CONTRACTS), new Inbox("billing")];
after(() => sql.end().then(drop));
beforeEach(() => column(`SET search_path = public, countersign; DELETE FROM orders; DELETE FROM outbox_event;
  DELETE FROM outbox_waiting; DELETE FROM outbox_scheduled; DELETE FROM inbox_receipt`));

function webhook(event: Partial<NewEvent> = {}): ReceivedEvent {
  return fromWebhook(signedWebhook("A".repeat(32), { contract: CONTRACT, version: 2, aggregateId: "a", payload: { total: 7 }, ...event }).body);
}

function record(value: string | null, contract: string | undefined, version = 2): ReceivedEvent {
  const headers = { id: "e-1", "aggregate-id": "a", "contract-id": contract, "payload-version": String(version) };
  return fromKafka({ value: value === null ? null : Buffer.from(value), headers, timestamp: "0" });
}

async function bill(tx: postgres.TransactionSql, event: TypedEvent<{ total: number }>): Promise<void> {
  await tx`INSERT INTO orders VALUES (${event.id}, ${event.payload.total})`;
}

async function stored(): Promise<ReceivedEvent[]> {
  return (await column("SELECT envelope_bytes FROM outbox_event ORDER BY position") as Buffer[]).map((body) => fromWebhook(body));
}

async function storedIds(): Promise<unknown[][]> {
  return (await stored()).map((event) => [event.correlationId, event.causationId, event.tenantId]);
}

test("an event type gives the contract and the version", async () => {
  await sql.begin(async (tx) => {
    await outbox.append(tx, Placed, "a", { total: 1 });
    await outbox.append(tx, Placed, "b", 7, { total: 2 });
    await outbox.appendMany(tx, [3].map((total) => ({ contract: Placed, aggregateId: "a", payload: { total } })));
    await outbox.schedule(tx, LATER, Placed, "a", { total: 4 });
    await outbox.scheduleByKey(tx, "reminder", LATER, Placed, "a", { total: 5 });
  });

  assert.deepEqual(
    (await stored()).map((event) => [event.contract, event.version, event.payload]), [1, 2, 3].map((total) => [CONTRACT, 2, { total }]));
  assert.deepEqual(await column("SELECT contract_id || payload_version FROM outbox_scheduled"), [`${CONTRACT}2`, `${CONTRACT}2`]);
});

test("a wrong option aborts the transaction", async () => {
  const cases: [object, string][] = [[{ version: 1 }, "version: the event type has version 2"], [{ causedBy: "e-1" }, "causedBy: must be"]];
  for (const [options, finding] of cases) {
    await assert.rejects(sql.begin(async (tx) => {
      await assert.rejects(outbox.append(tx, Placed, "a", { total: 1 }, options), { message: new RegExp(`^${CONTRACT} is refused: ${finding}`) });
      await tx`SELECT 1`;
    }), { name: "PostgresError" });
  }
});

test("the compiler rejects a wrong payload, as the contract does", async () => {
  const placed = { contract: Placed, aggregateId: "a", payload: { total: 1 } };
  const mistakes: ((tx: postgres.TransactionSql) => Promise<unknown>)[] = [
    // @ts-expect-error: the total is a string
    (tx) => outbox.append(tx, Placed, "a", { total: "1" }),
    // @ts-expect-error: the total is missing
    (tx) => outbox.append(tx, Placed, "a", 1, {}),
    // @ts-expect-error: the schema has no such member
    (tx) => outbox.append(tx, Placed, "a", { total: 1, totl: 1 }),
    // @ts-expect-error: the payload is that of another event in the batch
    (tx) => outbox.appendMany(tx, [{ contract: Paid, aggregateId: "a", payload: { at: "" } }, { ...placed, payload: { at: "" } }]),
    // @ts-expect-error: the total is missing
    (tx) => outbox.appendMany(tx, ["a"].map((aggregateId) => ({ contract: Placed, aggregateId, payload: {} }))),
    // @ts-expect-error: the total is missing
    (tx) => outbox.schedule(tx, LATER, Placed, "a", {}),
    // @ts-expect-error: the total is missing
    (tx) => outbox.scheduleByKey(tx, "reminder", LATER, Placed, "a", {}),
    // This one compiles, but its contracts do not exist.
    (tx) => outbox.appendMany(tx, [placed, { contract: Paid, aggregateId: "a", payload: { at: "" } }, { ...placed, contract: "a" }]),
  ];
  for (const mistake of mistakes) {
    await assert.rejects(sql.begin(mistake), { name: "Refused" });
  }

  // @ts-expect-error: the handler takes another payload
  on(Paid, bill);
});

test("each handler gets its own payload type", async () => {
  const seen: unknown[] = [];
  const paid = webhook({ contract: Paid.contract, version: 1, payload: { at: "2026-03-04" } });

  for (const event of [webhook({ version: 1, payload: { old: 1 } }), webhook({ payload: { total: 7, added: 1 } }), paid]) {
    for (const isNew of [true, false]) {
      assert.equal(isNew, await inbox.handle(sql, event, [
        on(CONTRACT, (_, event) => seen.push(event.payload)),
        on(Placed, (_, event) => seen.push(event.payload)),
        on(Paid, async (tx, event) => seen.push((await tx`SELECT 1`).length + event.payload.at.getUTCFullYear())),
      ]));
    }
  }
  assert.deepEqual(seen, [{ old: 1 }, { total: 7 }, 2027]);
});

test("a single handler, and one in an object, gets the event", async () => {
  const [events, seen] = [[webhook(), webhook()] as const, [] as ReceivedEvent[]];
  await inbox.handle(sql, events[0], (_, event) => seen.push(event));
  await inbox.handle(sql, events[1], { [CONTRACT]: (_, event) => seen.push(event) });
  assert.deepEqual(seen, events);
});

test("a builder that a typed handler has awaited and returns runs once", async (t) => {
  const database = knex({ client: "pg", connection: url });
  t.after(() => database.destroy());

  await inbox.handle(database, webhook(), [on(Placed, async (tx, event) => {
    const insert = tx("orders").insert({ id: tx.raw("gen_random_uuid()"), total: event.payload.total });
    await insert;
    return insert;
  })]);
  assert.deepEqual(await column("SELECT total FROM orders"), [7]);
});

test("an invalid payload is a permanent failure", async () => {
  // As Valibot does, it quotes the value, gives a path as objects, and returns a value with its issues.
  const quoting: StandardSchema = {
    "~standard": { version: 1, validate: (value) => ({ value, issues: [{ message: inspect(value), path: [{ key: "total" }] }] }) },
  };
  const cases: [StandardSchema, string][] = [[Placed.schema, "total"], [quoting, "total"], [z.record(z.string(), z.string()), "*"]];

  for (const [schema, field] of cases) {
    const event = webhook({ payload: { total: "hunter2", "hunter2@example.org": 1 } });
    await assert.rejects(inbox.handle(sql, event, [on(new EventType(CONTRACT, schema, { version: 2 }), () => undefined)]), (error) => {
      assert.ok(error instanceof InvalidPayload && isPermanentFailure(error));
      assert.ok(error.message.includes(`${CONTRACT} v2 does not fit its event type's schema at payload/${field};`), error.message);
      return !inspect(error).includes("hunter2");
    });
  }
  assert.deepEqual(await column("TABLE inbox_receipt"), []);
});

test("a missing handler is a temporary failure", async () => {
  const cases: [ReceivedEvent, string][] = [
    [webhook({ version: 3 }), `version 3 of ${CONTRACT}`],
    [record("{}", CONTRACT, 3), `version 3 of ${CONTRACT}`],
    [webhook({ contract: "constructor" }), "the contract constructor"],
    [{ id: "e-2", content: Buffer.of(), contract: Paid.contract }, "the contract shop.order.paid"],
    [{ ...record("{}", undefined), id: "e-3" }, "names no contract"],
  ];
  for (const [event, problem] of cases) {
    await assert.rejects(inbox.handle(sql, event, [on(Placed, bill)]), (error) =>
      error instanceof MissingHandler && error.message.includes(problem) && !isPermanentFailure(error));

    assert.equal(await inbox.handle(sql, event, () => undefined), true);
    assert.equal(await inbox.handle(sql, event, [on(Placed, bill)]), false, "a duplicate needs no handler");
  }
});

test("a Kafka consumer ignores a contract without a handler", async () => {
  assert.equal(await inbox.handle(sql, record("{}", Paid.contract), [on(Placed, bill)]), false);
  assert.deepEqual(await column("TABLE inbox_receipt"), []);
});

test("a tombstone is not parsed", async () => {
  const seen: unknown[] = [];
  await inbox.handle(sql, record(null, CONTRACT), [on(Placed, (_, event) => seen.push(event.payload))]);
  assert.deepEqual(seen, [null]);
});

test("rejects a wrong handler set or event type", async () => {
  const sets: [unknown, RegExp][] = [
    [[], /is empty/], [new Map([[Placed, bill]]), /is empty/], [{ [Placed as never]: bill }, /an event type or a contract name/],
    [[bill], /an event type or a contract name/], [{ [CONTRACT]: 1 }, /not a function/],
    [[on(Placed, bill), on(Placed, bill)], /two handlers for version 2 of/],
  ];
  for (const [handlers, message] of sets) {
    await assert.rejects(inbox.handle(sql, record("{}", Paid.contract), handlers as Handlers<unknown>), { name: "TypeError", message });
  }

  for (const parts of [[Placed.schema, CONTRACT], [CONTRACT, {}], [CONTRACT, Placed.schema, 2], [CONTRACT, Placed.schema, { version: "2" }]]) {
    assert.throws(() => Reflect.construct(EventType, parts), { name: "TypeError", message: /an event type/ });
  }
});

test("an event inherits from its cause", async () => {
  const cause = webhook({ eventId: "e-1", correlationId: "request-1", tenantId: "acme" });
  const explicit: Options = { correlationId: "request-2", causationId: "command-2", tenantId: "globex" };
  const placed = { contract: Placed, aggregateId: "a", payload: { total: 1 } };

  await inbox.handle(sql, cause, [on(Placed, async (tx, event) => {
    await outbox.append(tx, Placed, "a", event.payload, { causedBy: event, tenantId: undefined });
    await outbox.appendMany(tx, [{ ...placed, causedBy: event, ...explicit }, { ...placed, causedBy: { id: "e-2", content: Buffer.of() } }]);
    await outbox.schedule(tx, LATER, Placed, "a", event.payload, { causedBy: event });
  })]);

  assert.deepEqual(await storedIds(), [["request-1", "e-1", "acme"], Object.values(explicit), ["e-2", "e-2", undefined]]);
  assert.deepEqual(await column("SELECT tenant_scope FROM outbox_scheduled"), ["acme"]);
});

test("a strict outbox normalizes inherited ids but no tenant", async () => {
  const cases = JSON.parse(readFileSync(join(ROOT, "shared-contract/golden/request-ids.json"), "utf8")) as { given: string; stored: string }[];
  const append = (cause: Omit<ReceivedEvent, "content">): Promise<string> =>
    sql.begin((tx) => outbox.append(tx, Placed, "a", { total: 1 }, { causedBy: { ...cause, content: Buffer.of() } }));

  for (const { given } of cases) {
    await append({ id: given, correlationId: given });
  }
  assert.deepEqual(await storedIds(), cases.map((one) => [one.stored, one.stored, undefined]));
  await assert.rejects(append({ id: "e-1", tenantId: "a b" }), /tenant_id: must be/);
});

test("a recording outbox records the resolved event", async () => {
  const recording = new RecordingOutbox(CONTRACTS);
  for (const total of [1, 2]) {
    await recording.scheduleByKey(null, "reminder", LATER, Placed, "a", { total }, { causedBy: webhook({ eventId: "e-1", tenantId: "acme" }) });
  }

  assert.deepEqual(recording.events.map(({ contract, payload, options }) => [contract, payload, options]), [
    [CONTRACT, { total: 2 }, { version: 2, correlationId: "e-1", causationId: "e-1", tenantId: "acme" }]]);
});
