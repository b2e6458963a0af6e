/** `Inbox.run` on every framework, and the guide's worker. */

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { join } from "node:path";
import { after, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import pg from "pg";
import { Inbox } from "../src/countersign.js";
import { runGuarded } from "../src/guard.js";
import { Loan } from "../src/loan.js";
import { Pace } from "../src/pace.js";
import { transactionOf } from "../src/transactions.js";
import { shopDatabase, waitUntil } from "./database.js";
import { FRAMEWORKS } from "./frameworks.js";
import { offerRequest, testWorker } from "./workers.js";

const SLEEPERS = "FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'PgSleep'";

const database = await shopDatabase();
after(database.drop);

for (const [name, connect] of Object.entries(FRAMEWORKS)) {
  testWorker(name, database, connect);

  test(`a loan closes its connection of ${name}, whether that is new or reused`, async (t) => {
    const framework = connect(database.url);
    t.after(() => framework.close());

    for (const isReused of [true, false]) {
      await (isReused && framework.transaction(() => Promise.resolve()));
      const loan = new Loan(new Pace(1));
      const failed = assert.rejects(loan.run(() => runGuarded(framework.pool as object, async (tx) => {
        await transactionOf(tx).query("SELECT pg_sleep(60)::text", []);
        return true;
      })));

      await waitUntil(async () => (await database.column(`SELECT pid ${SLEEPERS}`)).length > 0);
      const isClosed = loan.discard();
      await database.column(`SELECT pg_terminate_backend(pid, 30000) ${SLEEPERS}`);
      await failed;
      assert.ok(isClosed);
    }
  });
}

test("a worker applies events although every connection is slow", async (t) => {
  const pool = new pg.Pool({ connectionString: database.url });
  const [stop, connect] = [new AbortController(), pool.connect.bind(pool)];
  t.mock.method(pool, "connect", async () => {
    await setTimeout(1500 * (await database.column("SELECT 1 FROM countersign.inbox_request WHERE is_claimed")).length);
    return connect();
  });

  await offerRequest(database, "slow", {}, { seconds: 4 });
  const options = { concurrency: 1, signal: AbortSignal.any([stop.signal, AbortSignal.timeout(60_000)]), logger: { warn: () => undefined } };
  await new Inbox("billing").run(pool, () => stop.abort(), options).finally(() => pool.end());
  assert.deepEqual(await database.column("DELETE FROM countersign.inbox_consumption RETURNING event_id"), ["slow"]);
});

test("the guide's worker applies an event and stops", async (t) => {
  await database.column("CREATE TABLE bills (id text, total numeric)");
  await offerRequest(database, "e", { total: "1.50" });

  const env = { ...process.env, DATABASE_URL: database.url };
  const worker = spawn(process.execPath, [join(import.meta.dirname, "billing-worker.js")], { env, stdio: "inherit" });
  t.after(() => worker.kill("SIGKILL"));

  await waitUntil(async () => String(await database.column("SELECT total FROM bills")) === "1.50");
  worker.kill("SIGINT");
  assert.deepEqual(await once(worker, "exit"), [0, null]);
});
