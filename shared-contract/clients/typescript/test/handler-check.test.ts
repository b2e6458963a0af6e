/** The check of handlers at startup: what it rejects, and the correct programs near each rule. */

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, test, type TestContext } from "node:test";
import pg from "pg";
import postgres from "postgres";
import { z } from "zod";
import { EventType, HandlerMismatch, type Handlers, Inbox, on, Outbox, type StandardSchema } from "../src/countersign.js";
import { CONTRACTS, emptyDatabase, shopDatabase, temporaryDirectory } from "./database.js";

const PLACED = "shop.order.placed";
const Misspelled = new EventType(PLACED, z.object({ totl: z.number().default(0) }), { version: 2 });
const Dated: EventType = new EventType("crm.customer.created", z.object({ at: z.date() }));

const { url, drop } = await shopDatabase();
const pool = new pg.Pool({ connectionString: url });
const inbox = new Inbox("billing");
after(() => pool.end().then(drop));

const bill = (): void => undefined;
const listing = (...names: string[]): object => ({ type: "object", properties: Object.fromEntries(names.map((name) => [name, {}])) });

async function findings(database: object, handlers: Handlers<unknown>, contracts?: string | Outbox): Promise<readonly string[]> {
  try {
    await inbox.checkHandlers(database, handlers, contracts);
    return [];
  } catch (error) {
    assert.ok(error instanceof HandlerMismatch, error as Error);
    return error.findings;
  }
}

/** Returns the findings for a schema and its contract. */
async function check(t: TestContext, schema: StandardSchema, contract: object = {}): Promise<string> {
  const [directory, type] = [temporaryDirectory(t), new EventType("a.b", schema)];
  writeFileSync(join(directory, "a.b.v1.schema.json"), JSON.stringify(contract));

  assert.deepEqual(await findings(pool, [on(type, bill, { unchecked: true })], directory), []);
  return (await findings(pool, [on(type, bill)], directory)).join("\n");
}

const Tree = z.object({
  get children() {
    return z.array(Tree);
  },
});

test("the compiler and the check reject a schema whose input is not JSON", async (t) => {
  const routes = [
    // @ts-expect-error: JSON has no Date
    on(new EventType("a.b", z.object({ at: z.date() })), bill),
    // @ts-expect-error: JSON has no Date
    on(new EventType("a.b", z.object({ lines: z.array(z.object({ at: z.date().nullish() })) })), bill),
    // @ts-expect-error: JSON has no Set
    on(new EventType("a.b", z.object({ tags: z.set(z.string()).optional() })), bill),
    // @ts-expect-error: JSON has no Map
    on(new EventType("a.b", z.record(z.string(), z.map(z.string(), z.int()))), bill),
  ];
  for (const { events } of routes) {
    assert.match(await check(t, (events as EventType).schema), /^a\.b\.v1: payload\/\S+ cannot be read: .*z\.coerce\.date.*unchecked: true[^\n]*$/);
  }
  on(new EventType("a.b", z.object({ at: z.date() })), (_, event) => event.payload.at.getTime(), { unchecked: true });
});

test("the compiler and the check accept a schema that reads JSON", async (t) => {
  const toDate = (value: unknown): Date => new Date(value as string);
  const Everything = new EventType("a.b", z.object({
    coerced: z.coerce.date(),
    text: z.iso.datetime().transform(toDate),
    piped: z.string().transform(toDate).pipe(z.date()),
    preprocessed: z.preprocess(toDate, z.date()).optional(),
    codec: z.codec(z.iso.datetime(), z.date(), { decode: toDate, encode: (date) => date.toISOString() }),
    either: z.union([z.date(), z.iso.datetime()]),
    id: z.bigint().default(1n),
    branded: z.string().brand<"Sku">(),
    pair: z.tuple([z.int(), z.string()]).readonly(),
    json: z.json(),
    anything: z.any(),
    nothing: z.null(),
    tree: Tree,
  }));

  on(Everything, (_, event) => event.payload.coerced.getTime());
  assert.equal(await check(t, Everything.schema), "");
  assert.equal(await check(t, { "~standard": { version: 1, validate: (value) => ({ value }) } }, listing("id")), "");
});

const Card = z.object({ id: z.string() });
const Account = Card.extend({ iban: z.string().optional() });

test("rejects a union whose earlier alternative takes a later one's events", async (t) => {
  const kind = (name: string): z.ZodType => z.object({ cents: z.int(), kind: z.string().default(name) });
  for (const value of [z.union([Card, Account]), z.union([kind("charge"), kind("refund")]), z.union([Card.transform(() => 1), Card.transform(() => 2)])]) {
    assert.match(await check(t, z.object({ value })), /payload\/value is a union/);
  }
});

test("accepts a union that reads the exact alternative", async (t) => {
  const [Charge, Refund] = [Card.extend({ kind: z.literal("charge") }), Card.extend({ kind: z.literal("refund") })];
  const Bank = Card.extend({ iban: z.string() });
  const unions = [
    z.union([Charge, Refund]), z.discriminatedUnion("kind", [Charge, Refund]), z.union([Bank, Card]), z.union([Card.strict(), Bank]),
    z.union([Card.loose(), Bank]), z.union([Card, z.object({ id: z.int() })]), z.union([z.object({ id: z.uuid() }), Card]),
    z.union([z.string(), z.number()]), z.union([Card, z.record(z.string(), z.unknown())]), Card.nullable(),
  ];
  for (const [index, value] of unions.entries()) {
    assert.equal(await check(t, z.object({ value })), "", String(index));
  }
});

test("rejects a member that the contract lacks", async (t) => {
  const cases: [z.ZodType, object][] = [
    [Account, listing("id", "ibna")], [Account.nullable(), { anyOf: [listing("id"), { type: "null" }] }],
    [z.array(Account), { items: { $ref: "#/$defs/Card" } }], [z.record(z.string(), Account), { additionalProperties: listing("id") }],
  ];
  for (const [value, contract] of cases) {
    const found = await check(t, z.object({ value }), { properties: { value: contract }, $defs: { Card: listing("id") } });
    assert.match(found, /^[^\n]*\/iban is not in the contract, which lists only [^\n]*$/);
  }
});

test("accepts a member that the contract may have", async (t) => {
  const contracts = [
    { type: "object" }, listing(), listing("id", "iban", "unread"), { ...listing("id"), additionalProperties: true },
    { ...listing("id"), patternProperties: { "^i": {} } }, { ...listing("id"), required: ["iban"] }, { allOf: [listing("id"), listing("iban")] },
    { oneOf: [listing("id"), listing("iban")] }, { anyOf: [listing("id"), { type: "object" }] },
    { ...listing("id"), if: listing("id"), then: listing("iban") }, { ...listing("id"), $ref: "#bank" },
  ];
  for (const contract of contracts) {
    assert.equal(await check(t, Account, contract), "", JSON.stringify(contract));
  }
  assert.equal(await check(t, z.preprocess((card) => ({ id: (card as { number: string }).number }), Card), listing("number")), "");
});

test("compares the handlers with the published contracts", async (t) => {
  const sql = postgres(url);
  t.after(() => sql.end());
  const handlers = [on("shop.order.plcaed", bill), on(Misspelled, bill)];
  const expected = [
    "shop.order.plcaed: no contract has this name, so the handler would get no events; correct the name, or publish the contract."
    + " If it is another team's, pass { external: true } to on",
    "shop.order.placed.v2: payload/totl is not in the contract, which lists only customer, total; correct the name, or remove the member."
    + " If you mean it, pass { unchecked: true } to on",
  ];

  for (const found of [findings(pool, handlers), findings(sql, handlers), sql.begin((tx) => findings(tx, handlers))]) {
    assert.deepEqual(await found, expected);
  }
});

test("each option exempts only its own rule", async () => {
  const counts = [{}, { external: true }, { unchecked: true }, { external: true, unchecked: true }].map(async (options) =>
    (await findings(pool, [on(Dated, bill, options), on(PLACED, bill)])).length);
  assert.deepEqual(await Promise.all(counts), [2, 1, 1, 0]);
});

test("a database without contracts needs a directory", async (t) => {
  const empty = await emptyDatabase();
  const sql = postgres(empty.url);
  t.after(() => sql.end().then(empty.drop));

  const counts = [undefined, CONTRACTS, new Outbox(CONTRACTS)].map(async (contracts) =>
    (await findings(sql, { [PLACED]: bill, "shop.order.plcaed": bill }, contracts)).length);
  assert.deepEqual(await Promise.all(counts), [0, 1, 1]);
});

test("a failure of the check refuses nothing", async (t) => {
  const warn = t.mock.method(console, "warn", bill);

  assert.deepEqual(await findings(new pg.Pool({ connectionString: `${url}_missing` }), [on("crm.customer.created", bill)], CONTRACTS), []);

  assert.equal(warn.mock.callCount(), 1);
  await assert.rejects(inbox.checkHandlers({}, [on(PLACED, bill)]), TypeError);
});

test("a worker checks its schemas, but starts without its contract or its database", async () => {
  const options = { signal: AbortSignal.abort(), logger: { warn: bill } };
  const unreachable = new pg.Pool({ connectionString: `${url}_missing` });

  await assert.rejects(inbox.run(pool, [on(Misspelled, bill)], options), HandlerMismatch);
  await assert.rejects(inbox.run(unreachable, [on(Dated, bill)], options), HandlerMismatch);
  await inbox.run(pool, [on("shop.order.upcoming", bill)], options);
  await inbox.run(unreachable, [on(Misspelled, bill)], options);
});
