/** Setting up an application's test database, and running its handlers there. */

import assert from "node:assert/strict";
import { test } from "node:test";
import pg from "pg";
import { type Handlers, Inbox, Outbox, outsideTransaction, Reject } from "../src/countersign.js";
import { prepareDatabase, runHandlers, TooManyEvents } from "../src/testing.js";
import { CONTRACTS, shopDatabase } from "./database.js";

test("prepareDatabase publishes missing contracts and empties the outbox", async () => {
  const database = await shopDatabase();
  const client = new pg.Client(database.url);
  await client.connect();
  try {
    for (const customer of ["first test", "second test"]) {
      await client.query("BEGIN");
      await prepareDatabase(client, CONTRACTS);
      const order = { id: crypto.randomUUID(), customer, total: "1", lines: [], created_at: new Date() };
      await new Outbox(CONTRACTS).append(client, "shop.order.placed", "order-1", 1, order);
      await client.query("COMMIT");
      assert.deepEqual(await database.column("SELECT payload_version FROM countersign.outbox_event"), [1]);
    }
  } finally {
    await client.end();
    await database.drop();
  }
});

test("runHandlers follows a workflow through appended and scheduled events", async (t) => {
  const database = await shopDatabase();
  const client = new pg.Client(database.url);
  await client.connect();
  t.after(() => client.end().then(database.drop));

  const [inbox, outbox, contract] = [new Inbox("billing"), new Outbox(CONTRACTS, { newestVersion: true }), "shop.order.placed"];
  const append = (id: string): Promise<string> => outbox.append(client, contract, id, { total: 1 });
  const run = async (handlers: Handlers<pg.Client>, options = {}): Promise<unknown[]> =>
    (await runHandlers(client, inbox, handlers, options)).map(({ aggregateId }) => aggregateId);
  const workflow: Handlers<pg.Client> = { [contract]: (_, { aggregateId }) => aggregateId === "a" && append("c") };
  await assert.rejects(run(workflow), /not marked as a test database/);

  await client.query("BEGIN");
  await prepareDatabase(client);
  await outbox.schedule(client, new Date(Date.now() + 86_400_000), contract, "tomorrow", { total: 1 });
  await append("a");
  await append("b");
  await client.query("COMMIT");

  assert.deepEqual(await run({ "shop.order.paid": () => assert.fail() }), []);
  await assert.rejects(run({ [contract]: outsideTransaction(() => Promise.reject(new Reject("bounced"))) }), Reject);
  assert.deepEqual(await run(workflow, { limit: 3 }), ["a", "b", "c"]);
  assert.deepEqual(await run(workflow, { scheduled: true }), ["tomorrow"]);

  await client.query("BEGIN");
  await append("d");
  await client.query("COMMIT");
  await assert.rejects(run({ [contract]: () => append("d") }, { limit: 2 }), new TooManyEvents(2));
});
