/** Setting up an application's test database. */

import assert from "node:assert/strict";
import { test } from "node:test";
import pg from "pg";
import { Outbox } from "../src/countersign.js";
import { prepareDatabase } from "../src/testing.js";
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
