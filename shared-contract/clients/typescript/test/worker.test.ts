/** `Inbox.run` on pg. The extended tier has the frameworks, in worker-extended.ts. */

import assert from "node:assert/strict";
import { after, test } from "node:test";
import pg from "pg";
import { Inbox, on } from "../src/countersign.js";
import { Failure } from "../src/failure.js";
import { emptyDatabase, shopDatabase, waitUntil } from "./database.js";
import { offerRequest, Placed, testWorker } from "./workers.js";

const database = await shopDatabase();
const [inbox, handlers] = [new Inbox("billing"), [on(Placed, () => undefined)]];
after(database.drop);

testWorker("a pool of pg with one connection", database, (connectionString) => {
  const pool = new pg.Pool({ connectionString, max: 1 });
  return { pool, close: () => pool.end() };
});

test("a worker survives the loss of an idle connection", async (t) => {
  const pool = new pg.Pool({ connectionString: database.url, application_name: "idle", max: 1 }); // so the worker polls
  const [stop, warnings] = [new AbortController(), [] as string[]];
  const result = inbox.run(pool, handlers, { signal: stop.signal, logger: { warn: (message) => warnings.push(message) } });
  t.after(() => {
    pool.on("error", () => undefined);
    stop.abort();
    return result.finally(() => pool.end());
  });

  await waitUntil(async () => {
    await database.column("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'idle'");
    return warnings.some((message) => message.includes("lost an idle connection"));
  });
});

test("a worker rejects with the remedy for a missing role, and for a schema that is missing for a minute", async (t) => {
  const empty = await emptyDatabase();
  t.after(empty.drop);

  // Each warning takes half a minute.
  const [now, warnings] = [performance.now.bind(performance), [] as string[]];
  t.mock.method(performance, "now", () => now() + 30_000 * warnings.length);
  const options = { signal: AbortSignal.timeout(30_000), logger: { warn: (message: string) => warnings.push(message) } };

  for (const [config, hint] of [
    [{ connectionString: empty.url }, /the database of `countersign serve`/],
    [{ connectionString: database.url, options: "-c role=countersign_business" }, /GRANT countersign_consumer/],
  ] as const) {
    const pool = new pg.Pool(config);
    await assert.rejects(inbox.run(pool, () => undefined, options).finally(() => pool.end()), { hint });
  }
  assert.deepEqual(warnings.map((message) => message.includes("run `countersign migrate`")), [true, true]);
});

test("a worker outlives a failing pool, and gives back what it cannot start", async (t) => {
  const pool = new pg.Pool({ connectionString: database.url });
  const [stop, tokens, connect] = [new AbortController(), new Set<unknown>(), pool.connect.bind(pool)];
  // The pool first fails for the claimed request, and then is too slow for it.
  t.mock.method(pool, "connect", async () => {
    const [token] = await database.column("SELECT token FROM countersign.inbox_request WHERE is_claimed");
    if (token && !tokens.has(token) && tokens.add(token).size <= 2) {
      await (tokens.size === 1 ? Promise.reject(new TypeError("a passing error")) : new Promise(() => undefined));
    }
    return connect();
  });

  await offerRequest(database, "e", {}, { seconds: 4 });
  const signal = AbortSignal.any([stop.signal, AbortSignal.timeout(60_000)]);
  await inbox.run(pool, () => stop.abort(), { concurrency: 1, signal, logger: { warn: () => undefined } }).finally(() => pool.end());
  assert.ok(tokens.size >= 3);
  assert.deepEqual(await database.column("DELETE FROM countersign.inbox_consumption RETURNING event_id"), ["e"]);
});

test("a worker stops four seconds after its limit, even if the pool lends no connection", async (t) => {
  const [pool, stop, now] = [new pg.Pool(), new AbortController(), performance.now.bind(performance)];
  const connect = t.mock.method(pool, "connect", () => new Promise(() => undefined));
  const result = inbox.run(pool, () => undefined, { signal: stop.signal, logger: { warn: () => undefined } });
  await waitUntil(() => connect.mock.callCount() > 0);

  // The worker's clock runs a hundred times faster, and its statement's own timer does not.
  const stoppedAt = now();
  t.mock.method(performance, "now", () => stoppedAt + 100 * (now() - stoppedAt));
  stop.abort();
  await result;
  assert.ok(now() - stoppedAt > 290 && now() - stoppedAt < 8000);
});

test("a failure has a bounded chain of causes, each with a share of the text", () => {
  const refused = new AggregateError([{ code: "40001", message: "conflict" }, { status: 503 }], "y".repeat(9000));
  const { text, summary, state } = new Failure(new TypeError("x".repeat(9000), { cause: refused }));
  assert.deepEqual([text.length, summary, state],
    [512, "TypeError, caused by AggregateError, caused by Object, caused by Object (SQLSTATE 40001)", "40001"]);
  assert.match(text, /y; caused by Object: conflict; caused by \{ status: 503 \}$/);

  const endless = (): object => ({ message: "again", get cause() { return endless(); } });
  assert.equal(new Failure(endless()).text.match(/again/g)?.length, 8);
  assert.doesNotMatch(new Failure(new Error("a\n    at secret")).frames, /secret/);
});

test("a worker rejects wrong arguments", async () => {
  const signal = AbortSignal.timeout(30_000);
  await assert.rejects(inbox.run(new pg.Client(database.url), handlers, { signal: AbortSignal.abort() }), /needs a pool/);
  await assert.rejects(inbox.run({}, handlers, { signal }), /expected a pool/);
  await assert.rejects(inbox.run(new pg.Pool(), handlers, { concurrency: 0, signal }), RangeError);
  await assert.rejects(inbox.run(new pg.Pool(), handlers, { stopSeconds: NaN, signal }), RangeError);
});
