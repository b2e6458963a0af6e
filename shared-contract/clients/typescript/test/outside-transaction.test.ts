/** Handlers outside a transaction, in a worker and with `handle`. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { after, afterEach, test, type TestContext } from "node:test";
import { setTimeout } from "node:timers/promises";
import pg from "pg";
import { z } from "zod";
import {
  EventType, type Handler, type Handlers, IdentityCollision, Inbox, on, outsideTransaction, Reject, RetryLater, type RunOptions, TooOld,
} from "../src/countersign.js";
import { shopDatabase, waitUntil } from "./database.js";
import { FRAMEWORKS } from "./frameworks.js";
import { offerRequest, OUTCOMES } from "./workers.js";

const APPLIED = "SELECT event_id FROM countersign.inbox_consumption ORDER BY 1";
const CLAIMED = "SELECT event_id FROM countersign.inbox_request WHERE is_claimed ORDER BY 1";
const RECEIPTS = "SELECT event_id FROM countersign.inbox_receipt";
const TRANSACTIONS = "SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND state LIKE 'idle in transaction%'";

const database = await shopDatabase();
const { url, column } = database;
const inbox = new Inbox("billing");
after(database.drop);
afterEach(() => column(["request", "consumption", "receipt", "receipt_horizon"].map((table) => `DELETE FROM countersign.inbox_${table}`).join(";")));

/** Starts a worker on a pool of two. */
function start(t: TestContext, handlers: Handler<pg.PoolClient> | Handlers<pg.PoolClient>, options: RunOptions = {}) {
  const [pool, abort, warnings] = [new pg.Pool({ connectionString: url, max: 2 }), new AbortController(), [] as string[]];
  const result = inbox.run(pool, handlers, { signal: abort.signal, logger: { warn: (message) => warnings.push(message) }, ...options });
  const stop = (): Promise<void> => (abort.abort(), result);
  t.after(() => stop().finally(() => pool.end()));
  return { pool, stop, log: () => warnings.join("\n") };
}

test("the guide's handler sends mail through a provider that throttles, bounces, fails and hangs", async (t) => {
  const keys: unknown[] = [];
  const provider = createServer((request, response) => {
    const key = request.headers["idempotency-key"];
    keys.push(key);
    if (key !== "hangs") {
      response.writeHead(Number(key), { "retry-after": "600" }).end();
    }
  }).listen(0, "127.0.0.1");
  t.after(() => provider.close().closeAllConnections());
  await once(provider, "listening");

  const MAIL_URL = `http://127.0.0.1:${(provider.address() as AddressInfo).port}`;
  const OrderPlaced = new EventType("shop.order.placed", z.object({ customer: z.string() }));
  const sendMail = on(OrderPlaced, outsideTransaction(async (event, signal) => {
    const body = JSON.stringify({ to: event.payload.customer });
    const response = await fetch(MAIL_URL, { method: "POST", headers: { "idempotency-key": event.id }, body, signal });
    if (response.status === 429) throw new RetryLater({ seconds: Number(response.headers.get("retry-after")) || 60 });
    if (response.status === 422) throw new Reject("the address bounced");
    if (!response.ok) throw new Error(`the mail provider answered ${response.status}`);
  }));

  const ids = ["200", "422", "429", "500", "hangs"];
  for (const id of ids) {
    await offerRequest(database, id, { customer: "Ada" });
  }
  const { stop, log } = start(t, [sendMail], { stopSeconds: 0 });
  await waitUntil(async () => keys.length === ids.length && (await column(OUTCOMES)).length + (await column(APPLIED)).length === 4);
  await stop();

  assert.deepEqual([keys.sort(), await column(APPLIED), await column(CLAIMED)], [ids, ["200"], ["422", "429", "500"]]);
  assert.deepEqual(await column(OUTCOMES), ["422 rejected Reject: the address bounced", "429 00:10:00", "500 failed Error: the mail provider answered 500"]);
  assert.doesNotMatch(log(), /bounced|answered|"429"/);
});

test("more handlers than connections wait at once, keep their claims, and leave room for a transaction", async (t) => {
  const [{ promise: released, resolve: release }, started] = [Promise.withResolvers<void>(), new Set<string>()];
  const ids = Array.from({ length: 20 }, (_, number) => `e-${number + 10}`);
  for (const id of ids) {
    await offerRequest(database, id, { text: "x".repeat(id === "e-10" ? 50_000 : 0) });
  }
  t.after(() => release());
  start(t, {
    "shop.order.placed": outsideTransaction(({ id }) => (started.add(id), released)),
    "shop.order.paid": (client) => client.query("SELECT"),
  }, { concurrency: 21 });

  await waitUntil(() => started.size === ids.length);
  assert.deepEqual(await column(TRANSACTIONS), []);
  await offerRequest(database, "paid", {}, { contract: "shop.order.paid" });
  await waitUntil(async () => String(await column(APPLIED)) === "paid");

  await column("UPDATE countersign.inbox_claim SET alive_until = now()");
  await waitUntil(async () => (await column("SELECT token FROM countersign.inbox_claim WHERE alive_until > now()")).length === ids.length);
  release();
  await waitUntil(async () => (await column(APPLIED)).length === ids.length + 1);
});

test("a worker runs no more handlers than its concurrency", async (t) => {
  let [running, most] = [0, 0];
  for (const id of "abcdef") {
    await offerRequest(database, id);
  }
  start(t, outsideTransaction(async () => {
    most = Math.max(most, ++running);
    await waitUntil(() => most >= 3);
    await setTimeout(50);
    running--;
  }), { concurrency: 3 });

  await waitUntil(async () => (await column(APPLIED)).length === 6);
  assert.equal(most, 3);
});

for (const [outcome, error] of [["applied"], ["00:10:00", new RetryLater({ seconds: 600 })], ["rejected Reject: no", new Reject("no")]] as const) {
  test(`an outage after the handler has ended does not lose its outcome: ${outcome}`, async (t) => {
    const { pool, log } = start(t, outsideTransaction(() => {
      const failing = t.mock.method(pool, "connect", () => Promise.reject(new Error("an outage")));
      void setTimeout(300).then(() => failing.mock.restore());
      return error && Promise.reject(error);
    }), { concurrency: 1 });

    await offerRequest(database, "e");
    const recorded = (): Promise<unknown[]> => column(error ? OUTCOMES : `SELECT event_id || ' applied' FROM (${APPLIED})`);
    await waitUntil(async () => (await recorded()).length > 0 || /may run again|will be retried/.test(log()));
    assert.deepEqual(await recorded(), [`e ${outcome}`]);
  });
}

test("the signal is aborted at the subscription's timeout, which the worker does not report", async (t) => {
  const { promise: aborted, resolve } = Promise.withResolvers<unknown>();
  await offerRequest(database, "e", {}, { seconds: 1 });
  const { stop, log } = start(t, outsideTransaction((_, signal) => setTimeout(60_000, null, { signal }).finally(() => resolve(signal.reason))));

  assert.equal((await aborted as Error).name, "TimeoutError");
  await stop();
  assert.match(log(), /"e" .* exceeded the subscription's timeout/);
  assert.deepEqual([await column(CLAIMED), await column(OUTCOMES)], [["e"], []]);
});

test("a stopping worker gives back only the claims of handlers that have ended without a result", async (t) => {
  const started = new Set<string>();
  const endings: Record<string, () => unknown> = {
    fails: () => Promise.reject(new Error("cancelled")),
    ignores: () => new Promise(() => undefined),
    rejects: () => Promise.reject(new Reject("bounced")),
    returns: () => setTimeout(100),
  };
  for (const id of Object.keys(endings)) {
    await offerRequest(database, id);
  }
  const { stop, log } = start(t, outsideTransaction(async ({ id }, signal) => {
    started.add(id);
    await once(signal, "abort");
    await endings[id]!();
  }), { stopSeconds: 0.1 });

  await waitUntil(() => started.size === 4);
  await stop();
  assert.deepEqual([await column(APPLIED), await column(CLAIMED), await column(OUTCOMES)], [["returns"], ["ignores", "rejects"], ["rejects rejected Reject: bounced"]]);
  assert.match(log(), /"ignores" .* is still running/);
});

for (const [name, connect] of Object.entries(FRAMEWORKS)) {
  test(`${name}: handle stores the receipt after the handler, and refuses an event before it`, async (t) => {
    const framework = connect(url);
    t.after(framework.close);
    await framework.transaction(() => Promise.resolve()); // TypeORM connects first

    const seen: unknown[] = [];
    const event = { id: "e", content: Buffer.from("a") };
    const handle = (changes = {}, result?: () => unknown): Promise<boolean> =>
      inbox.handle(framework.pool as object, { ...event, ...changes }, outsideTransaction(async () => {
        seen.push([await column(TRANSACTIONS), await column(RECEIPTS)]);
        return result?.();
      }));

    await assert.rejects(handle({}, () => [setTimeout(1).then(() => assert.fail("declined"))]), /declined/);
    assert.deepEqual([await handle(), await handle()], [true, false]);
    await assert.rejects(handle({ content: Buffer.from("b") }), IdentityCollision);
    await column("INSERT INTO countersign.inbox_receipt_horizon VALUES ('billing', now())");
    await assert.rejects(handle({ id: "old", writtenAt: new Date(1) }), TooOld);

    assert.deepEqual([seen, await column(RECEIPTS)], [[[[], []], [[], []]], ["e"]]);
  });
}
