/** `Inbox.run` on every framework, and the guide's worker with a real `serve`. */

import assert from "node:assert/strict";
import { type ChildProcess, execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, test } from "node:test";
import { emptyDatabase, shopDatabase, temporaryDirectory, waitUntil } from "./database.js";
import { FRAMEWORKS } from "./frameworks.js";
import { testWorker } from "./workers.js";

const PROFILE = `
environment = "development"
database = "secret://env/DATABASE_URL"
contracts = "messaging/contracts"

[destinations.shop-events]
broker = "postgresql"

[subscriptions.billing]
destination = "shop-events"
contracts = ["shop.order.placed"]
delivery = "worker"
timeout = "2s"
retry-schedule = ["1s", "1s", "1s", "1s", "1s"]
`;

const database = await shopDatabase();
after(database.drop);

for (const [name, connect] of Object.entries(FRAMEWORKS)) {
  testWorker(name, database, connect);
}

test("the guide's worker applies every event once and in order through a kill", async (t) => {
  const { url, column, drop } = await emptyDatabase();
  const processes: ChildProcess[] = [];
  t.after(() => (processes.forEach((child) => child.kill("SIGKILL")), drop()));

  const options = { cwd: temporaryDirectory(t), env: { ...process.env, DATABASE_URL: url } };
  const start = (program: string, argument: string): ChildProcess => {
    processes.push(spawn(program, [argument], { ...options, stdio: ["ignore", "ignore", "inherit"] }));
    return processes.at(-1)!;
  };
  const startWorker = (): ChildProcess => start(process.execPath, join(import.meta.dirname, "billing-worker.js"));
  const count = async (rows: string): Promise<number> => Number(await column(`SELECT count(*) FROM ${rows}`));

  execFileSync("countersign", ["init", "--broker", "postgresql"], options);
  writeFileSync(join(options.cwd, "countersign.toml"), PROFILE);
  execFileSync("countersign", ["prepare"], options);
  await column(`CREATE TABLE bills (id text, total numeric, position serial);
    SELECT countersign.append('shop.order.placed', 'order-' || number % 20,
      jsonb_build_object('customer', 'Ada', 'total', number || '.00', 'lines', '[]'::jsonb)) FROM generate_series(0, 399) number`);

  start("countersign", "serve");
  const killed = startWorker();
  await waitUntil(async () => (await count("bills")) >= 50);
  await column("BEGIN; LOCK bills"); // the kill interrupts handlers that wait for this lock
  await waitUntil(async () => (await count("pg_locks WHERE relation = 'bills'::regclass AND NOT granted")) > 0);
  killed.kill("SIGKILL");
  await column("COMMIT");

  const survivor = startWorker();
  await waitUntil(async () => (await count("countersign.inbox_consumption")) === 400);
  survivor.kill("SIGINT");
  assert.deepEqual(await once(survivor, "exit"), [0, null]);

  const expected = Array.from({ length: 20 }, (_, key) => Array.from({ length: 20 }, (_, turn) => key + 20 * turn));
  assert.deepEqual(await column("SELECT array_agg(total::int ORDER BY position) FROM bills GROUP BY id ORDER BY min(total)"), expected);
});
