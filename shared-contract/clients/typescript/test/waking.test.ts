/** An idle worker waits for a notification, if its connection and its pool allow that. */

import assert from "node:assert/strict";
import { after, test, type TestContext } from "node:test";
import { drizzle } from "drizzle-orm/node-postgres";
import pg from "pg";
import { type Handle, Inbox } from "../src/countersign.js";
import { transactionOf } from "../src/transactions.js";
import { shopDatabase, waitUntil } from "./database.js";
import { offerRequest } from "./workers.js";

const database = await shopDatabase();
after(database.drop);

/** A wait of this worker outlasts the test, unless a notification, a lost connection or a stop ends it. */
function start(t: TestContext, pool: pg.Pool, root: object = pool) {
  const setTimer = globalThis.setTimeout;
  t.mock.method(globalThis, "setTimeout", (callback: () => void, millis: number) => setTimer(callback, millis === 1000 ? 600_000 : millis));

  const clients = new Set<pg.PoolClient>();
  const seen = { loans: 0, channels: [] as unknown[] };
  pool.on("acquire", (client) => (clients.add(client), seen.loans++)).on("remove", (client) => clients.delete(client));

  const stop = new AbortController();
  const result = new Inbox("billing").run(root as Handle, async (tx) => {
    seen.channels.push(await transactionOf(tx).query("SELECT pg_listening_channels() AS id", []));
  }, { signal: stop.signal, logger: { warn: () => undefined } });

  const end = (): Promise<void> => (stop.abort(), result);
  t.after(async () => {
    await end().finally(() => pool.end());
    await database.column("DELETE FROM countersign.inbox_request; DELETE FROM countersign.inbox_consumption");
  });

  const listener = () => [...clients].find((client) => client.listenerCount("notification") > 0) as (pg.PoolClient & { processID: number }) | undefined;
  /** Returns the backend that waits, once its claim has ended. */
  async function waits(): Promise<number> {
    const hasClaimed = (): string => `SELECT pid FROM pg_stat_activity WHERE pid = ${listener()?.processID ?? 0} AND state = 'idle' AND query LIKE '%take_requests%'`;
    let backend: unknown;
    await waitUntil(async () => ([backend] = await database.column(hasClaimed())).length > 0);
    return backend as number;
  }

  async function assertPolls(): Promise<void> {
    await waitUntil(() => seen.loans > 8 || listener() !== undefined);
    assert.ok(!listener());
  }
  return { seen, end, listener, waits, assertPolls };
}

const newPool = (max = 2): pg.Pool => new pg.Pool({ connectionString: database.url, max });

for (const [name, rootOf] of Object.entries({ pg: (pool: pg.Pool) => pool, Drizzle: (pool: pg.Pool) => drizzle(pool) })) {
  test(`an offer wakes an idle worker on ${name}, and neither its handlers nor its pool listen`, async (t) => {
    const pool = newPool();
    const { seen, end, listener, waits } = start(t, pool, rootOf(pool));
    for (const count of [1, 2, 3]) {
      await waits();
      await offerRequest(database, `e-${count}`);
      await waitUntil(() => seen.channels.length === count);
    }
    assert.deepEqual(seen.channels.flat(), []);

    await waits();
    await end();
    assert.ok(!listener());
    assert.deepEqual((await pool.query("SELECT pg_listening_channels()")).rows, []); // on the latest connection
  });
}

test("a worker outlives the loss of the connection on which it waits", async (t) => {
  const { seen, waits } = start(t, newPool());
  await database.column(`SELECT pg_terminate_backend(${await waits()}, 30000)`);
  await offerRequest(database, "e");
  await waitUntil(() => seen.channels.length > 0);
  assert.deepEqual(seen.channels.flat(), []);
});

test("a worker polls behind a pooler", async (t) => {
  await start(t, newPool().on("connect", (client) => Object.assign(client, { processID: -1 }))).assertPolls();
});

test("a worker polls with a single connection", async (t) => {
  await start(t, newPool(1)).assertPolls();
});

test("a worker does not keep the pool's last connection", async (t) => {
  const pool = newPool();
  const client = await pool.connect();
  await start(t, pool).assertPolls().finally(() => client.release());
});
