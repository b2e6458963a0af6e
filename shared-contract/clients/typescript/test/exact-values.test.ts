/** A typed handler gets the value that was appended, and an append stores what its payload has. */

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, describe, test, type TestContext } from "node:test";
import dayjs from "dayjs";
import { DateTime, Duration } from "luxon";
import pg from "pg";
import { z } from "zod";
import { EventType, fromWebhook, Inbox, InvalidPayload, on } from "../src/countersign.js";
import { RecordingOutbox, signedWebhook } from "../src/testing.js";
import { ROOT, shopDatabase, temporaryDirectory } from "./database.js";

const { url, drop } = await shopDatabase();
const pool = new pg.Pool({ connectionString: url });
after(() => pool.end().then(drop));

/** Returns the member `value` as a handler gets it. */
async function read(value: z.ZodType, payload: string): Promise<unknown> {
  const event = fromWebhook(signedWebhook("A".repeat(32), { contract: "a.b", aggregateId: "a", payload }).body);
  const [original, seen] = [structuredClone(event.payload), [] as unknown[]];

  await new Inbox("billing").handle(pool, event, [on(new EventType("a.b", z.object({ value })), (_, typed) => seen.push(typed.payload.value))]);

  assert.deepEqual(event.payload, original);
  return seen[0];
}

describe("the shared payloads", () => {
  const payment = (kind: string): z.ZodObject => z.object({ kind: z.literal(kind), cents: z.int() });
  const offsetMinutes = (time: string): number => DateTime.fromISO(time, { setZone: true }).offset;
  /** Each schema's output is the case's `reads`. */
  const models: Record<string, z.ZodType> = {
    integer: z.int64().transform(String),
    double: z.number(),
    decimal: z.string().regex(/^-?\d+(\.\d+)?$/),
    any: z.unknown().transform(String),
    time: z.iso.datetime({ offset: true }).transform((time) => `${Date.parse(time)} ${offsetMinutes(time)}`),
    union: z.discriminatedUnion("kind", [payment("charge"), payment("refund")]).transform(({ kind, cents }) => `${String(kind)} ${String(cents)}`),
    optional: z.string().nullish().transform((text) => text ?? "none"),
  };
  /** JavaScript has no decimal type, so this payload is invalid instead of rounded. `payloadText` has its digits. */
  const withoutType = "decimal: a number with 18 decimals";

  const file = readFileSync(join(ROOT, "shared-contract/golden/typed-payloads.json"), "utf8");
  for (const { model, name, payload, reads } of JSON.parse(file) as { model: string; name: string; payload: string; reads: string | null }[]) {
    test(`${model}: ${name}`, async () => {
      if (reads === null || `${model}: ${name}` === withoutType) {
        await assert.rejects(read(models[model]!, payload), InvalidPayload);
      } else {
        assert.equal(await read(models[model]!, payload), model === "double" ? Number(reads) : reads);
      }
    });
  }
});

test("an integer gets the type that its schema expects", async () => {
  const cases: [z.ZodType, string, unknown][] = [
    [z.bigint(), "7", 7n], [z.bigint(), "-0.0", 0n], [z.bigint(), "1.5e20", 15n * 10n ** 19n], [z.bigint(), "1152921504606846977.0", 2n ** 60n + 1n],
    [z.number(), "123456789012345680000", 1.2345678901234568e20], [z.number(), String(2n ** 60n), 2 ** 60],
    [z.array(z.bigint().nullable()), "[1, null, 9007199254740993]", [1n, null, 2n ** 53n + 1n]],
    [z.tuple([z.number(), z.bigint(), z.number()]), "[1, 1, 10000000000000000]", [1, 1n, 1e16]],
    [z.record(z.string(), z.bigint()), '{"a": 1}', { a: 1n }],
    [z.union([z.string(), z.object({ id: z.bigint(), size: z.number() })]), '{"id": 1, "size": 1}', { id: 1n, size: 1 }],
  ];
  for (const [schema, text, value] of cases) {
    assert.deepEqual(await read(schema, `{"value": ${text}}`), value, text);
  }
});

test("a number that its type cannot hold is invalid", async () => {
  const cases: [z.ZodType, string][] = [
    [z.number(), "1152921504606846977"], [z.int(), "10000000000000000"], [z.bigint(), "3.0000000000000000001"], [z.bigint(), "1e999999999"],
    [z.bigint(), '"7"'], [z.bigint().max(5n), "7"], [z.intersection(z.number(), z.bigint()), "7"],
  ];
  for (const [schema, text] of cases) {
    await assert.rejects(read(schema, `{"value": ${text}}`), InvalidPayload, text);
  }
});

test("the error for a type that JSON lacks names the remedy", async () => {
  await assert.rejects(read(z.date(), '{"value": "2026-03-04T05:06:07Z"}'), /InvalidPayload: .*payload\/value; .*z\.coerce\.date\(\)/);
});

function outboxOf(t: TestContext, schema: object): RecordingOutbox {
  const directory = temporaryDirectory(t);
  writeFileSync(join(directory, "a.v1.schema.json"), JSON.stringify(schema));
  return new RecordingOutbox(directory);
}

class Price {
  readonly #cents = 1990;
  currency = "EUR";

  get cents(): number {
    return this.#cents;
  }
}

const PRICE = { properties: { cents: {}, currency: {} } };

test("rejects an invalid time of a library", async (t) => {
  for (const at of [dayjs("yesterday"), DateTime.fromISO("yesterday"), Duration.fromISO("long")]) {
    await assert.rejects(outboxOf(t, {}).append(null, "a", "order-1", { at }), /payload\/at: is an invalid/);
  }
});

test("rejects a member of the contract that JSON would omit", async (t) => {
  const cases: [object, object, string][] = [
    [PRICE, new Price(), "payload/cents"],
    [{ properties: { prices: { items: { $ref: "#/$defs/Price" } } }, $defs: { Price: PRICE } }, { prices: [new Price()] }, "payload/prices/0/cents"],
    [{ additionalProperties: { anyOf: [PRICE, { type: "null" }] } }, { net: new Price() }, "payload/net/cents"],
    [PRICE, Object.create({ cents: 1990 }) as object, "payload/cents"],
  ];
  for (const [schema, payload, place] of cases) {
    await assert.rejects(outboxOf(t, schema).append(null, "a", "order-1", payload), { message: new RegExp(`refused: ${place}: .*toJSON`) });
  }
});

test("rejects an instance whose only state is in a compiler's WeakMap", async (t) => {
  const fields = new WeakMap<object, { cents: number }>();
  class Money {
    get cents(): number {
      return fields.get(this)!.cents;
    }
  }
  const total = new Money();
  fields.set(total, { cents: 1 });

  await assert.rejects(outboxOf(t, {}).append(null, "a", "order-1", { total }), /payload\/total: has only private/);
});

describe("stores what JSON.stringify writes for", () => {
  class Named {
    get name(): string {
      return this.constructor.name;
    }
  }
  class Identified {
    readonly #id = 1;

    get id(): number {
      return this.#id;
    }
  }
  class Counted {
    static #count = 0;

    static next(): number {
      return this.#count++;
    }

    #label(): string {
      return "a";
    }

    label(): string {
      return this.#label();
    }
  }
  const EMPTY = { additionalProperties: false };

  const cases: Record<string, [object, object]> = {
    "an event without fields that inherits a getter": [{}, new (class extends Named {})()],
    "an event without fields that inherits a private field": [{ type: "object" }, new (class extends Identified {})()],
    "a member without fields that has a getter": [{}, { reason: new Named() }],
    "private state where the contract has no members": [{ properties: { reason: EMPTY } }, { reason: new Identified() }],
    "a class with only private methods and static fields": [{}, { reason: new Counted() }],
    "a getter that the contract does not list": [{ properties: { currency: {} } }, new Price()],
    "a getter that only another alternative lists": [{ anyOf: [{ properties: { currency: {} } }, PRICE] }, new Price()],
    "a getter without a value": [PRICE, new (class { get cents(): undefined { return undefined; } })()],
    "a getter that throws": [PRICE, new (class { get cents(): never { throw new Error("not loaded"); } })()],
    "a method with a member's name": [{ properties: { label: {}, constructor: {} } }, new Counted()],
    "a toJSON that leaves a getter out": [PRICE, Object.assign(new Price(), { toJSON: () => ({ currency: "EUR" }) })],
    "valid times of libraries": [{}, { times: [dayjs(0), DateTime.fromMillis(0), Duration.fromMillis(1)] }],
    "a toJSON that returns null on purpose": [{}, { none: { toJSON: () => null, valueOf: () => NaN }, form: { toJSON: () => null, isValid: false } }],
  };
  for (const [title, [schema, payload]] of Object.entries(cases)) {
    test(title, async (t) => {
      const outbox = outboxOf(t, schema);
      await outbox.append(null, "a", "order-1", payload);
      assert.deepEqual(outbox.events[0]!.payload, JSON.parse(JSON.stringify(payload)));
    });
  }
});
