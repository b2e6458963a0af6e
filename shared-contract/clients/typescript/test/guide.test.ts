/** The append examples of docs/guides/nodejs.md, with the contract that `countersign init` writes. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import pg from "pg";
import postgres from "postgres";
import { z } from "zod";
import { EventType, fromWebhook, type Handlers, Inbox, on, Outbox } from "../src/countersign.js";
import { prepareDatabase, RecordingOutbox, runHandlers, signedWebhook } from "../src/testing.js";
import { CLIENT, ROOT, shopDatabase, temporaryDirectory } from "./database.js";

function enterNewProject(t: TestContext): void {
  t.after(() => process.chdir(CLIENT));
  process.chdir(temporaryDirectory(t));
  execFileSync("countersign", ["init"], { stdio: "pipe" });
}

test("the examples work after init", async (t) => {
  enterNewProject(t);
  const { url, column, drop } = await shopDatabase();
  const sql = postgres(url);
  t.after(() => sql.end().then(drop));
  await sql.begin((tx) => prepareDatabase(tx, "messaging/contracts"));
  await column("ALTER TABLE orders ALTER total TYPE numeric");

  const outbox = new Outbox("messaging/contracts");
  const placed = { customer: "Ada", total: "19.90", lines: [{ sku: "tea", quantity: 2 }] };

  await sql.begin(async (tx) => {
    await tx`INSERT INTO orders VALUES (${"order-1"}, ${placed.total})`;
    await outbox.append(tx, "shop.order.placed", "order-1", placed);
  });
  await sql.begin(async (tx) => {
    const ids = await outbox.appendMany(tx, ["order-2", "order-3"].map((aggregateId) => (
      { contract: "shop.order.placed", aggregateId, payload: placed })));
    assert.equal(ids.length, 2);
  });

  const OrderPlaced = new EventType("shop.order.placed", z.object({
    customer: z.string(),
    total: z.string(),
    lines: z.array(z.object({ sku: z.string(), quantity: z.number() })),
  }), { version: 1 });

  await sql.begin((tx) => outbox.append(tx, OrderPlaced, "order-1", placed));
  assert.deepEqual(await column("SELECT payload_version FROM countersign.outbox_event"), [1, 1, 1, 1]);

  const handlers: Handlers<pg.PoolClient> = [
    on(OrderPlaced, async (client, event) => {
      await client.query("INSERT INTO bills VALUES ($1, $2)", [event.aggregateId, event.payload.total]);
    }),
  ];
  const pool = new pg.Pool({ connectionString: url });
  const { body } = signedWebhook("A".repeat(32), { contract: OrderPlaced, aggregateId: "order-1", payload: placed });
  await column("CREATE TABLE bills (id text, total numeric)");
  try {
    await new Inbox("billing").handle(pool, fromWebhook(body), handlers);
    assert.deepEqual(await column("SELECT total FROM bills"), ["19.90"]);

    await sql.begin((tx) => prepareDatabase(tx, "messaging/contracts"));
    await sql.begin((tx) => outbox.append(tx, OrderPlaced, "order-1", placed));
    const applied = await runHandlers(pool, new Inbox("billing"), handlers);
    assert.deepEqual(applied.map((event) => event.aggregateId), ["order-1"]);
  } finally {
    await pool.end();
  }

  const recording = new RecordingOutbox("messaging/contracts");
  await recording.append(null, "shop.order.placed", "order-1", placed);
  assert.deepEqual(recording.events.map((event) => event.payload), [placed]);
});

test("each snippet in the guide is short and comes from a test", () => {
  const unindented = (text: string): string => text.replaceAll(/^ +/gm, "");
  const files = ["test", "test-latest-orms", "test-next"].flatMap((folder) => readdirSync(join(CLIENT, folder)).map((name) => join(CLIENT, folder, name)));
  const tests = unindented(files.filter((file) => file.endsWith(".ts")).map((file) => readFileSync(file, "utf8")).join("\n"));
  // The first block only imports.
  const [, ...snippets] = readFileSync(join(ROOT, "docs/guides/nodejs.md"), "utf8").match(/(?<=```typescript\n)[^]*?(?=\n```)/g)!;
  assert.equal(snippets.length, 18);
  for (const snippet of snippets) {
    const limit = snippet.includes("processRecord(") ? 30 : 10; // the Kafka recipe is longer
    assert.ok(snippet.split("\n").length <= limit && tests.includes(unindented(snippet)), snippet);
  }
});
