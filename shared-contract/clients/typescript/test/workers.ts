/** The cases that `Inbox.run` must pass on every framework. They insert the requests, as `serve` would. */

import assert from "node:assert/strict";
import { describe, test, type TestContext } from "node:test";
import { setTimeout } from "node:timers/promises";
import pg from "pg";
import { z } from "zod";
import { EventType, type Handle, type Handler, type Handlers, Inbox, on, outsideTransaction, Reject, RetryLater, type RunOptions } from "../src/countersign.js";
import { signedWebhook } from "../src/testing.js";
import { transactionOf } from "../src/transactions.js";
import { type Database, waitUntil } from "./database.js";
import type { Framework } from "./frameworks.js";

/** The payload says what the handler does after it has inserted an order. */
export const Placed = new EventType("shop.order.placed", z.object({ sql: z.string(), error: z.string(), waits: z.boolean() }).partial());

const ORDERS = "SELECT id FROM orders ORDER BY id";
const INBOX_ROWS = "SELECT event_id FROM countersign.inbox_consumption ORDER BY event_id";
const FAILURES = "SELECT is_permanent || ' ' || excerpt FROM countersign.inbox_request WHERE is_permanent IS NOT NULL ORDER BY event_id";
/** Each failed request's event, with its delay or with its kind and text. */
export const OUTCOMES = `SELECT event_id || ' ' || coalesce(postponed_for::text, CASE WHEN is_final THEN 'rejected ' ELSE 'failed ' END || excerpt)
  FROM countersign.inbox_request JOIN countersign.inbox_claim USING (token) WHERE is_permanent IS NOT NULL ORDER BY event_id`;
const CUT_BLOCKED = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'";

type Connection = Pick<Framework, "pool" | "close"> & Partial<Pick<Framework, "transaction">>;

export function offerRequest(
  { column }: Pick<Database, "column">, eventId: string, payload: object = {}, { contract = "shop.order.placed", version = 1, seconds = 60 } = {},
): Promise<unknown> {
  const body = `$body$${signedWebhook("A".repeat(32), { contract, version, eventId, aggregateId: "a", payload }).body}$body$`;
  return column(`INSERT INTO countersign.inbox_request
      (consumer_id, effect_generation, tenant_scope, event_id, contract_id, envelope_sha256, headers, body, time_limit, expires_at)
    VALUES ('billing', 0, 'system', '${eventId}', '${contract}', sha256(''), '{"countersign-attempt": "2"}',
      convert_to(${body}, 'UTF8'), '${seconds} s', now() + '1 h')
    RETURNING pg_notify(countersign.request_channel(consumer_id), '')`);
}

export function testWorker(name: string, { url, column }: Database, connect: (url: string) => Connection): void {
  const offer = offerRequest.bind(undefined, { column });

  async function waitForOrders(...ids: string[]): Promise<void> {
    await waitUntil(async () => (await column(INBOX_ROWS)).length >= ids.length);
    assert.deepEqual([await column(ORDERS), await column(INBOX_ROWS)], [ids, ids]);
  }

  async function start(t: TestContext, concurrency = 4, single?: Handler<Handle>, more: RunOptions = {}) {
    const framework = connect(url);
    await framework.transaction?.(() => Promise.resolve()); // TypeORM connects first
    const [started, ended, warnings, stop] = [[] as string[], [] as string[], [] as string[], new AbortController()];
    let release = (): void => undefined;
    const released = new Promise<void>((resolve) => (release = resolve));

    const handlers: Handlers<Handle> = [on(Placed, async (tx, { id, payload }) => {
      const transaction = transactionOf(tx);
      await transaction.query(`INSERT INTO orders VALUES ('${id}', 1)`, []);
      started.push(id);
      try {
        await (payload.waits && released);
        await (payload.sql && transaction.query(payload.sql, []));
      } finally {
        ended.push(id);
      }
      if (payload.error) {
        throw new Error(payload.error);
      }
    })];
    const options = { concurrency, signal: stop.signal, logger: { warn: (message: string) => warnings.push(message) }, ...more };
    const result = new Inbox("billing").run(framework.pool as Handle, single ?? handlers, options);

    t.after(async () => {
      release();
      stop.abort();
      await result.finally(() => framework.close());
      await column("DELETE FROM orders; DELETE FROM countersign.inbox_request; DELETE FROM countersign.inbox_consumption");
    });
    return { started, ended, stop, release, result, log: () => warnings.join("\n") };
  }

  describe(`a worker on ${name}`, () => {
    test("applies each event once, with its inbox row", async (t) => {
      const ids = Array.from({ length: 10 }, (_, number) => `e-${number}`);
      await offer("other", {}, { contract: "shop.order.paid" });
      for (const id of ids) {
        await offer(id);
      }
      const { started } = await start(t);

      await waitForOrders(...ids);
      assert.deepEqual(started.sort(), ids);
      assert.deepEqual(await column("SELECT event_id FROM countersign.inbox_request WHERE NOT is_claimed"), ["other"]);
      assert.deepEqual(await column("SELECT event_id FROM countersign.inbox_receipt"), []);
    });

    test("gives every contract to a single handler", async (t) => {
      await offer("other", {}, { contract: "shop.order.paid" });
      await start(t, 1, (tx, { id }) => transactionOf(tx).query(`INSERT INTO orders VALUES ('${id}', 1)`, []).then(() => undefined));
      await waitForOrders("other");
    });

    test("records each kind of failure, and logs no payload", async (t) => {
      t.mock.method(console, "log", () => undefined); // postgres.js prints the server's warnings
      const cases: [payload: object, version: number, failure: RegExp][] = [
        [{ error: "hunter2\0" }, 1, /^false Error: hunter2\ufffd$/],
        [{ sql: "SELECT 'hunter2'::integer" }, 1, /^true .*invalid input syntax/s],
        [{ waits: "hunter2" }, 1, /^true InvalidPayload: /],
        [{}, 2, /^false MissingHandler: no handler for version 2/],
        [{ sql: "COMMIT" }, 1, /^false .*TransactionEnded: /],
        [{ sql: "ROLLBACK" }, 1, /^false .*TransactionEnded: /],
      ];
      for (const [number, [payload, version]] of cases.entries()) {
        await offer(`e-${number}`, payload, { version });
      }
      const { log } = await start(t);

      await waitUntil(async () => (await column(FAILURES)).length + (await column(INBOX_ROWS)).length === cases.length);
      assert.deepEqual([await column(ORDERS), await column(INBOX_ROWS)], [[], []]);
      (await column(FAILURES)).forEach((failure, number) => assert.match(String(failure), cases[number]![2]));
      assert.match(log(), /billing: event "e-0" \(shop.order.placed, attempt 2\) failed with Error\n/);
      assert.match(log(), /"e-3" .* failed with MissingHandler: no handler for version 2/);
      assert.doesNotMatch(log(), /hunter2|recording its outcome/);
    });

    test("rolls back a handler that postpones or rejects its event", async (t) => {
      await offer("later");
      await offer("never");
      const { log } = await start(t, 1, async (tx, { id }) => {
        await transactionOf(tx).query(`INSERT INTO orders VALUES ('${id}', 1)`, []);
        throw new Error("wrapped", { cause: id === "later" ? new RetryLater({ seconds: 90 }) : new Reject("hunter2") });
      });

      await waitUntil(async () => (await column(OUTCOMES)).length === 2);
      assert.deepEqual([await column(OUTCOMES), await column(ORDERS)], [["later 00:01:30", "never rejected Error: wrapped; caused by Reject: hunter2"], []]);
      assert.doesNotMatch(log(), /hunter2|later/);
    });

    test("records an event after its handler outside a transaction", async (t) => {
      const attempts: unknown[] = [];
      await offer("e");
      await start(t, 1, outsideTransaction(({ attempt }) => attempts.push(attempt)));
      await waitUntil(async () => (await column(INBOX_ROWS)).length > 0);
      assert.deepEqual(attempts, [2]);
    });

    test("reads a body that is too large for the claim", async (t) => {
      await offer("large", { sql: `SELECT 1 AS id${" ".repeat(50_000)}` });
      await start(t);
      await waitForOrders("large");
    });

    test("uses the default isolation only for handlers", async (t) => {
      const [database, level] = [`ALTER DATABASE ${new URL(url).pathname.slice(1)}`, "current_setting('transaction_isolation')"];
      await column(`${database} SET default_transaction_isolation = serializable;
        ALTER TABLE countersign.inbox_request ADD CONSTRAINT isolation CHECK (NOT is_claimed OR ${level} = 'read committed')`);
      await offer("e", { sql: `SELECT ${level}::integer` });
      await start(t);
      t.after(() => column(`${database} RESET default_transaction_isolation; ALTER TABLE countersign.inbox_request DROP CONSTRAINT isolation`));

      await waitUntil(async () => (await column(FAILURES)).length > 0);
      assert.match(String(await column(FAILURES)), /"serializable"/);
    });

    test("rolls back a withdrawn request", async (t) => {
      await offer("withdrawn", { waits: true });
      const { started, release, log } = await start(t);
      await waitUntil(() => started.length > 0);
      await column("DELETE FROM countersign.inbox_request");
      release();

      await offer("next");
      await waitForOrders("next");
      await waitUntil(() => log().includes("expired or was withdrawn"));
    });

    test("takes the connection and the slot from a hung handler", async (t) => {
      await offer("hung", { waits: true, sql: "INSERT INTO orders VALUES ('late', 1)" }, { seconds: 1 });
      const { started, ended, stop, release, result } = await start(t, 1);
      await waitUntil(() => started.length > 0);
      await offer("next");
      await waitForOrders("next");

      stop.abort();
      await result;
      release();
      await waitUntil(() => ended.includes("hung"));
      assert.deepEqual(await column(ORDERS), ["next"]);
    });

    test("waits for the running handler when it stops", async (t) => {
      await offer("slow", { waits: true });
      const { started, stop, release, result } = await start(t, 1);
      await waitUntil(() => started.length > 0);
      stop.abort();
      assert.equal(await Promise.race([result, setTimeout(250, "running")]), "running");

      release();
      await result;
      assert.deepEqual(await column(INBOX_ROWS), ["slow"]);
    });

    for (const [activity, statement] of [["waits", "SELECT 1 AS id"], ["queries", "SELECT pg_sleep(60)::text AS id"]] as const) {
      test(`cancels a handler that ${activity} at the limit of its stop, and gives its claim back`, async (t) => {
        const { promise: started, resolve } = Promise.withResolvers<AbortSignal | undefined>();
        await offer("slow");
        const { stop, result } = await start(t, 1, async (tx, _, signal) => {
          await transactionOf(tx).query("INSERT INTO orders VALUES ('slow', 1)", []);
          resolve(signal);
          await transactionOf(tx).query(statement, []);
          await new Promise(() => undefined);
        }, { stopSeconds: 0.1 });

        const signal = await started;
        stop.abort();
        await result;
        assert.equal(signal?.aborted, true);
        assert.deepEqual(await column("SELECT is_claimed FROM countersign.inbox_request"), [false]);
        await column("SET lock_timeout = '20s'; INSERT INTO orders VALUES ('slow', 2); RESET lock_timeout"); // the handler's row is gone
      });
    }

    test("recovers from a lost connection", async (t) => {
      await offer("cut", { sql: "SELECT pg_terminate_backend(pg_backend_pid())" });
      const { log } = await start(t, 1);
      await waitUntil(async () => (await column(FAILURES)).length > 0);
      assert.match(String(await column(FAILURES)), /^false /);

      const blocker = new pg.Client(url);
      await blocker.connect();
      await blocker.query("BEGIN; LOCK countersign.inbox_handler");
      await waitUntil(async () => (await column(CUT_BLOCKED)).length > 0).finally(() => blocker.end());
      await offer("next");
      await waitForOrders("next");
      assert.match(log(), /cannot claim requests/);
    });
  });
}
