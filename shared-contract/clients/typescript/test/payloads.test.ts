/** zod models as contracts, schema identity, and the recording outbox. */

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { z } from "zod";
import { Refused } from "../src/countersign.js";
import { jsonSha256 } from "../src/identity.js";
import { RecordingOutbox, signedWebhook } from "../src/testing.js";
import { CONTRACTS, ROOT, temporaryDirectory } from "./database.js";

/** Returns an outbox with the model's contract, and the report of the import. */
function importModel(t: TestContext, model: z.ZodType, target: "draft-7" | "draft-2020-12"): [RecordingOutbox, string] {
  const cwd = temporaryDirectory(t);
  writeFileSync(join(cwd, "model.json"), JSON.stringify(z.toJSONSchema(model, { target })));
  const add = "contracts add --name shop.model.saved --to shop-events --aggregate order --schema model.json";
  const reports = ["init", add].map((command) => {
    const { status, stdout, stderr } = spawnSync("countersign", command.split(" "), { cwd, encoding: "utf8" });
    assert.equal(status, 0, stderr);
    return stdout + stderr;
  });
  return [new RecordingOutbox(join(cwd, "messaging/contracts")), reports[1]!];
}

const Tree = z.object({
  get children() {
    return z.array(Tree);
  },
});

const FIELDS: Record<string, [z.ZodType, unknown]> = {
  uuid: [z.uuid(), "7b0e3c52-6d0f-4a53-9b59-0f6f5b1f6a11"],
  email: [z.email(), "o'neil+a@example.org"],
  url: [z.url(), "https://example.org/a?b=c"],
  at: [z.iso.datetime(), "2026-01-02T03:04:05.678Z"],
  offset: [z.iso.datetime({ offset: true }), "2026-01-02T03:04:05+02:00"],
  day: [z.iso.date(), "2026-01-02"],
  clock: [z.iso.time(), "03:04:05"],
  span: [z.iso.duration(), "P1DT2H"],
  ipv4: [z.ipv4(), "192.0.2.1"],
  ipv6: [z.ipv6(), "2001:db8::1"],
  cidr: [z.cidrv4(), "192.0.2.0/24"],
  host: [z.hostname(), "example.org"],
  phone: [z.e164(), "+14155550100"],
  base64: [z.base64(), "YQ=="],
  ulid: [z.ulid(), "01ARZ3NDEKTSV4RRFFQ69G5FAV"],
  emoji: [z.emoji(), "😀"],
  code: [z.string().regex(/^[A-Z]{2}-\d+$/).startsWith("AB").min(2), "AB-1"],
  template: [z.templateLiteral(["order-", z.int()]), "order-1"],
  count: [z.int().positive(), 1],
  price: [z.number().multipleOf(0.01).lt(1), 0.07],
  note: [z.string().nullish(), null],
  fallback: [z.string().default("a").describe("A default"), undefined],
  size: [z.enum(["s", "m"]).readonly(), "s"],
  literal: [z.literal([1, "a", null]), null],
  pet: [z.discriminatedUnion("kind", [z.object({ kind: z.literal("cat") }), z.object({ kind: z.literal("dog") })]), { kind: "dog" }],
  either: [z.union([z.string(), z.number()]), 1],
  both: [z.intersection(z.object({ a: z.int() }), z.object({ b: z.int() })), { a: 1, b: 2 }],
  pair: [z.tuple([z.int(), z.string()]), [1, "a"]],
  rest: [z.tuple([z.int()], z.string()), [1, "a", "b"]],
  counts: [z.record(z.string(), z.int()), { a: 1 }],
  sizes: [z.partialRecord(z.enum(["s", "m"]), z.boolean()), { s: true }],
  loose: [z.looseObject({}), { a: 1 }],
  anything: [z.unknown(), { a: [null] }],
  json: [z.json(), { a: [1, { b: null }] }],
  tree: [Tree, { children: [{ children: [] }] }],
};

/** zod accepts these values, and a strict reading of the exported schema may not. */
const LAX: typeof FIELDS = {
  local: [z.iso.datetime({ local: true }), "2026-01-02T03:04:05"],
  minutes: [z.iso.datetime({ precision: -1 }), "2026-01-02T03:04Z"],
  link: [z.url(), "https://example.org/ü?q=a|b"],
  fraction: [z.iso.duration(), "PT1.5S"],
  cents: [z.number().multipleOf(0.1), 0.1 + 0.2],
};

function modelOf(fields: typeof FIELDS): [z.ZodType, object] {
  const model = z.object(Object.fromEntries(Object.entries(fields).map(([name, [type]]) => [name, type])));
  return [model, model.parse(Object.fromEntries(Object.entries(fields).map(([name, [, value]]) => [name, value])))];
}

for (const target of ["draft-2020-12", "draft-7"] as const) {
  test(`a zod model satisfies its imported ${target} schema`, async (t) => {
    const [model, value] = modelOf(FIELDS);
    const [outbox] = importModel(t, model, target);
    await outbox.append(null, "shop.model.saved", "a", null, value);
    assert.deepEqual(outbox.events[0]!.payload, value);
  });
}

test("the import warns about values that will be rejected", async (t) => {
  const unwarned: string[] = [];
  for (const [name, field] of Object.entries(LAX)) {
    const [model, value] = modelOf({ [name]: field });
    const [outbox, report] = importModel(t, model, "draft-2020-12");
    await outbox.append(null, "shop.model.saved", "a", null, value).catch((error: Refused) => {
      if (!report.includes(`/properties/${name}: warning`)) {
        unwarned.push(error.message);
      }
    });
  }
  assert.deepEqual(unwarned, []);
});

test("schema identity matches the golden vectors", () => {
  const file = readFileSync(join(ROOT, "shared-contract/golden/schema-identity.json"), "utf8");
  for (const { texts, json_sha256 } of JSON.parse(file) as { texts: string[]; json_sha256: string }[]) {
    assert.deepEqual(new Set(texts.map((text) => jsonSha256(JSON.parse(text)))), new Set([json_sha256]));
  }
});

test("the recording outbox keeps only valid events", async () => {
  const outbox = new RecordingOutbox(CONTRACTS);
  await assert.rejects(outbox.append(null, "shop.order.placed", "a", 1, {}, { version: 2 }), { findings: ["payload/total: required"] });
  await assert.rejects(outbox.append(null, "shop.order.placed", "a", 1, { total: 1 }, { version: 9 }), Refused);

  await outbox.append(null, "shop.order.placed", "order-1", null, { total: 42 }, { version: 2 });
  assert.deepEqual(outbox.events.map((event) => event.payload), [{ total: 42 }]);

  assert.equal(await outbox.append(null, "shop.order.placed", "b", 7, '{"total":1}', { version: 2, eventId: "e-1" }), "e-1");
  assert.deepEqual(outbox.events[1], {
    id: "e-1", contract: "shop.order.placed", aggregateId: "b", sequence: 7, payload: { total: 1 }, options: { version: 2, eventId: "e-1" },
  });

  const valid = { contract: "shop.order.placed", aggregateId: "c", payload: { total: 3 }, version: 2 };
  await assert.rejects(outbox.appendMany(null, [valid, { ...valid, payload: {} }]), { index: 1, findings: ["payload/total: required"] });
  const [id] = await outbox.appendMany(null, [valid]);
  assert.deepEqual(outbox.events.slice(2), [
    { id, contract: "shop.order.placed", aggregateId: "c", sequence: null, payload: { total: 3 }, options: { version: 2 } }]);
});

function anyObjectOutbox(t: TestContext, properties: object = {}): RecordingOutbox {
  const directory = temporaryDirectory(t);
  writeFileSync(join(directory, "a.v1.schema.json"), JSON.stringify({ properties }));
  return new RecordingOutbox(directory);
}

test("rejects each value that JSON would lose, and names its field", async (t) => {
  class Money {
    readonly #cents = 1;

    format(): string {
      return String(this.#cents);
    }
  }
  const outbox = anyObjectOutbox(t);
  const lossy = [
    new Map([[1, 2]]), new Map(), Object.assign(new Map(), { own: 1 }), new Set([1]), Promise.resolve(), { then: () => 1, sql: "" }, NaN, -Infinity,
    Object(NaN), new Date(NaN), Object.assign(new Error("hunter2"), { code: 1 }), /a/, new ArrayBuffer(1), [1].values(), new WeakMap(), Symbol("a"),
    () => 1, new Money(), { toJSON: () => new Set([1]) },
  ] as unknown[];

  for (const value of lossy) {
    const payload = { before: { a: [{}] }, lines: [1, { tags: [value] }] };
    await assert.rejects(outbox.append(null, "a", "order-1", null, payload), /Refused: a is refused: payload\/lines\/1\/tags\/0: [^;]+; [^;]+$/);
    assert.throws(() => signedWebhook("A".repeat(32), { contract: "a", aggregateId: "order-1", payload }), TypeError);
  }
  await assert.rejects(outbox.append(null, "a", "order-1", null, Promise.resolve({})), /refused: payload: is a promise/);
  await assert.rejects(outbox.append(null, "a", "order-1", null, { "ada@example.org": NaN }), /refused: payload\/\*: is NaN/);
  assert.deepEqual(outbox.events, []);
});

test("writes every other value as JSON.stringify does", async (t) => {
  const [outbox, shared] = [anyObjectOutbox(t), { a: null }];
  const payload = {
    empty: [{}, [], null, undefined, Object.create(null), new (class {})()], absent: undefined, method: () => 1, shared: [shared, shared],
    converted: [new Date(), new URL("https://example.org"), Buffer.from("a"), Object.assign(new Map(), { toJSON: () => ({}) })],
    boxed: [Object(1), Object("")], instance: new (class { total = 1; get double(): number { return 2; } })(), then: 1,
  } as object;

  await outbox.append(null, "a", "order-1", null, payload);

  assert.deepEqual(outbox.events[0]!.payload, JSON.parse(JSON.stringify(payload)));
});

test("validates a bigint by its digits", async (t) => {
  const outbox = anyObjectOutbox(t, {
    ids: { uniqueItems: true, items: { type: "integer" } }, cents: { multipleOf: 100 }, safe: { maximum: Number.MAX_SAFE_INTEGER },
  });
  const payload = { ids: [2n ** 60n, 2n ** 60n + 1n], cents: 10n ** 18n + 100n };

  await outbox.append(null, "a", "order-1", null, { ...payload, safe: 1n });

  assert.deepEqual(outbox.events[0]!.payload, { ...payload, safe: 1 });
  await assert.rejects(outbox.append(null, "a", "order-1", null, { ids: [2n ** 60n, 2n ** 60n], cents: 10n ** 18n + 1n, safe: 2n ** 53n }),
    { findings: ["payload/ids: uniqueItems", "payload/cents: multipleOf 100", `payload/safe: maximum ${Number.MAX_SAFE_INTEGER}`] });
});

test("the sequence is optional", async (t) => {
  const outbox = anyObjectOutbox(t);

  for (const payload of [{ total: 1 }, ' {"total":1}']) {
    await outbox.append(null, "a", "order-1", payload);
    await outbox.append(null, "a", "order-1", payload, { tenantId: "acme" });
    await outbox.append(null, "a", "order-1", "7", payload);
    await assert.rejects(outbox.append(null, "a", "order-1", payload, 7 as never), /a sequence goes before the payload/);

    assert.deepEqual(outbox.events.splice(0).map((event) => [event.sequence, event.payload, event.options]),
      [[null, { total: 1 }, {}], [null, { total: 1 }, { tenantId: "acme" }], ["7", { total: 1 }, {}]]);
  }
});

test("an unknown option comes with the right name", async (t) => {
  const options = { correlation_id: "a", tenant: "acme", headers: {} } as object;

  await assert.rejects(anyObjectOutbox(t).append(null, "a", "order-1", null, {}, options),
    /correlation_id: no such option; did you mean correlationId\?.* did you mean tenantId\?.*headers: no such option; the options are version, /);
});
