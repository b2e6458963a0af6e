/** `Inbox.run` on pg. The extended tier has the frameworks and `serve`, in worker-extended.ts. */

import assert from "node:assert/strict";
import { after, test } from "node:test";
import pg from "pg";
import { Inbox, on } from "../src/countersign.js";
import { emptyDatabase, shopDatabase, waitUntil } from "./database.js";
import { Placed, testWorker } from "./workers.js";

const database = await shopDatabase();
const [inbox, handlers] = [new Inbox("billing"), [on(Placed, () => undefined)]];
after(database.drop);

testWorker("a pool of pg with one connection", database, (connectionString) => {
  const pool = new pg.Pool({ connectionString, max: 1 });
  return { pool, close: () => pool.end() };
});

test("a worker survives the loss of an idle connection", async () => {
  const pool = new pg.Pool({ connectionString: database.url, application_name: "idle" });
  const [stop, warnings] = [new AbortController(), [] as string[]];
  const result = inbox.run(pool, handlers, { signal: stop.signal, logger: { warn: (message) => warnings.push(message) } });

  await waitUntil(async () => {
    await database.column("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'idle'");
    return warnings.some((message) => message.includes("lost an idle connection"));
  });
  pool.on("error", () => undefined);
  stop.abort();
  await result.finally(() => pool.end());
});

test("a worker rejects with the remedy for a missing schema or role", async (t) => {
  const empty = await emptyDatabase();
  t.after(empty.drop);

  for (const [config, hint] of [
    [{ connectionString: empty.url }, /the database of `countersign serve`/],
    [{ connectionString: database.url, options: "-c role=countersign_business" }, /GRANT countersign_consumer/],
  ] as const) {
    const pool = new pg.Pool(config);
    await assert.rejects(inbox.run(pool, handlers, { signal: AbortSignal.timeout(30_000) }).finally(() => pool.end()), { hint });
  }
});

test("a worker rejects wrong arguments", async () => {
  const signal = AbortSignal.timeout(30_000);
  await assert.rejects(inbox.run(new pg.Client(database.url), handlers, { signal: AbortSignal.abort() }), /needs a pool/);
  await assert.rejects(inbox.run({}, handlers, { signal }), /expected a pool/);
  await assert.rejects(inbox.run(new pg.Pool(), handlers, { concurrency: 0, signal }), RangeError);
});
