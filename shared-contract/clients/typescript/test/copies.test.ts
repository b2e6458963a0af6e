/** A bundler can load the client several times in one process, and can give Objection a copy that the client cannot import. */

import assert from "node:assert/strict";
import { cpSync, mkdirSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import createKnex from "knex";
import { Model } from "objection";
import * as client from "../src/countersign.js";
import { CLIENT, shopDatabase, temporaryDirectory } from "./database.js";

type ErrorClass = new (...values: unknown[]) => Error;

const event = { id: "e-1", content: Buffer.from("content") };

/** The copy can import only the client's own dependencies. */
async function loadCopy(t: TestContext): Promise<typeof client> {
  const directory = temporaryDirectory(t);
  cpSync(join(CLIENT, "dist/src"), directory, { recursive: true });
  writeFileSync(join(directory, "package.json"), '{"type":"module"}');

  mkdirSync(join(directory, "node_modules"));
  for (const dependency of ["node_modules/ajv", "node_modules/ajv-formats"]) {
    symlinkSync(join(CLIENT, dependency), join(directory, dependency));
  }
  return await import(join(directory, "countersign.js")) as typeof client;
}

function errorClasses(module: object): ErrorClass[] {
  return (Object.values(module) as ErrorClass[]).filter((member) => member.prototype instanceof Error);
}

test("every error of another copy is an instance of the same classes", async (t) => {
  const ours = errorClasses(client);
  const theirs = errorClasses(await loadCopy(t));

  for (const type of theirs) {
    const error = new type(Object.assign([], { seconds: 1 }), []);
    const expected = theirs.map((other) => Object.prototype.isPrototypeOf.call(other.prototype, error));
    assert.deepEqual(ours.map((other) => error instanceof other), expected, type.name);
  }
});

test("an application's subclass and other values keep their meaning", () => {
  class Declined extends client.InboxError {}

  assert.ok(new Declined() instanceof Declined && new Declined() instanceof client.InboxError);
  assert.ok(!(new client.TooOld() instanceof Declined));
  for (const value of [null, undefined, "Refused", { name: "Refused" }] as unknown[]) {
    assert.ok(!(value instanceof client.Refused));
  }
});

test("another copy's failures are classified alike", async (t) => {
  const copy = await loadCopy(t);
  const login = Object.assign(new Error("with a translated severity"), { code: "22023" });
  const pool = { totalCount: 0, connect: () => Promise.reject(login) };

  await assert.rejects(new copy.Inbox("billing").handle(pool, event, () => undefined), login);

  assert.equal(client.isPermanentFailure(login), false);
  assert.equal(client.isPermanentFailure(new copy.IdentityCollision()), true);
});

test("the queries of a bundled Objection fail one attempt, and run once in its retry", async (t) => {
  class Order extends Model {
    static override tableName = "orders";
  }
  const inbox = new (await loadCopy(t)).Inbox("billing");
  const { url, column, drop } = await shopDatabase();
  const knex = createKnex({ client: "pg", connection: url });
  t.after(() => knex.destroy().then(drop));
  await column("INSERT INTO orders VALUES ('a', 0)");

  const deliver = (): Promise<boolean> => inbox.handle(knex, event, async (trx) => {
    const queries = [1, 10].map((step) => Order.query(trx).increment("total", step));
    await queries[0];
    return queries;
  });

  await assert.rejects(deliver(), /TypeError: .*cannot tell whether/);
  await deliver();
  assert.deepEqual(await column("SELECT total FROM orders"), [11]);
});
