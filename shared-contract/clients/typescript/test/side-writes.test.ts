/** A handler's writes through TypeORM and typeorm-transactional, outside the inbox's transaction. */

import assert from "node:assert/strict";
import { after, beforeEach, describe, test } from "node:test";
import pg from "pg";
import { DataSource, EntitySchema } from "typeorm";
import { addTransactionalDataSource, initializeTransactionalContext, Propagation, runInTransaction, StorageDriver } from "typeorm-transactional";
import { Inbox, isPermanentFailure, Outbox, sideWrites, WriteOutsideTransaction } from "../src/countersign.js";
import { signedWebhook } from "../src/testing.js";
import { CONTRACTS, shopDatabase, waitUntil } from "./database.js";

const Order = new EntitySchema<{ id: string; total: number }>({ name: "orders", columns: { id: { type: "text", primary: true }, total: { type: "integer" } } });
const STATE = `SELECT id || total FROM orders UNION ALL SELECT event_id FROM countersign.inbox_receipt
  UNION ALL SELECT event_id FROM countersign.outbox_event ORDER BY 1`;

initializeTransactionalContext({ storageDriver: StorageDriver.ASYNC_LOCAL_STORAGE });
const { url, column, drop } = await shopDatabase();
const source = await addTransactionalDataSource(new DataSource({ type: "postgres", url, entities: [Order], cache: true })).initialize();
await source.queryResultCache!.synchronize();
const pool = new pg.Pool({ connectionString: url });
after(() => Promise.all([pool.end(), source.destroy()]).then(drop));
beforeEach(() => column("DELETE FROM orders; DELETE FROM countersign.inbox_receipt; INSERT INTO orders VALUES ('a', 1)"));

const [inbox, orders] = [new Inbox("billing"), source.getRepository(Order)];
const event = { id: "e-1", content: Buffer.of() };
const insert = (): Promise<unknown> => orders.insert({ id: "b", total: 1 });

async function onRunner(...statements: string[]): Promise<void> {
  const runner = source.createQueryRunner();
  try {
    for (const statement of statements) {
      await runner.query(statement);
    }
  } finally {
    await runner.release();
  }
}

async function assertRejected(database: object, handler: () => unknown): Promise<void> {
  await assert.rejects(inbox.handle(database, event, handler), (error) => error instanceof WriteOutsideTransaction && !isPermanentFailure(error));
  assert.deepEqual(await column(STATE), ["a1"]);
}

describe("rejects and rolls back", () => {
  const writes: Record<string, () => unknown> = {
    "an insert": insert,
    "a save": () => orders.save({ id: "a", total: 2 }),
    "a transactional service": () => runInTransaction(insert),
    "a write whose error is caught": () => insert().catch(() => undefined),
    "a common table expression": () => source.query("/* a */ WITH gone AS (DELETE FROM orders) SELECT 1"),
    "a function": () => onRunner("CREATE FUNCTION pg_temp.clear() RETURNS void LANGUAGE sql AS 'DELETE FROM orders'", "SELECT pg_temp.clear()"),
    "a block that commits": () => source.query("DO 'BEGIN DELETE FROM orders; COMMIT; END'"),
    "a transaction in SQL": () => onRunner("BEGIN", "DELETE FROM orders", "COMMIT"),
    "an append": () => runInTransaction(() => new Outbox(CONTRACTS).append(source.manager, "shop.order.placed", "a", { total: 1 }, { version: 2 })),
  };
  for (const [title, write] of Object.entries(writes)) {
    test(title, () => assertRejected(pool, write));
  }

  test("a new transaction beside the one that the inbox has joined", () =>
    assertRejected(source, () => runInTransaction(insert, { propagation: Propagation.REQUIRES_NEW })));

  test("a repository of a DataSource that no library manages", async (t) => {
    const plain = await new DataSource({ type: "postgres", url, entities: [Order] }).initialize();
    t.after(() => plain.destroy());
    await assertRejected(plain, () => plain.query("DELETE FROM orders"));
  });
});

describe("accepts", () => {
  const harmless: Record<string, () => unknown> = {
    "a read": () => orders.findOneByOrFail({ id: "a" }),
    "a count": async () => assert.equal(await orders.count(), 1),
    "a cached read": () => orders.find({ cache: true }),
    "a read in a transaction": () => runInTransaction(() => orders.count(), { isolationLevel: "SERIALIZABLE" as never }),
    "a locking read": () => runInTransaction(() => orders.findOne({ where: { id: "a" }, lock: { mode: "pessimistic_write" } })),
    "an update of no row": () => orders.update({ id: "none" }, { total: 2 }),
    "a save without a change": () => orders.save({ id: "a", total: 1 }),
    "a write that is rolled back": () => assert.rejects(runInTransaction(() => insert().then(() => assert.fail("dry run"))), /dry run/),
    "a failed read": () => assert.rejects(source.query("SELECT abs(1 / 0)"), { name: "QueryFailedError" }),
    "a temporary table": () => onRunner("CREATE TEMP TABLE notes (n int)", "INSERT INTO notes VALUES (1)"),
    "a statement that needs autocommit": () => source.query("VACUUM orders"),
  };
  for (const [title, handler] of Object.entries(harmless)) {
    test(title, async () => {
      await inbox.handle(pool, event, handler);
      assert.deepEqual(await column(STATE), ["a1", "e-1"]);
    });
  }

  test("a write to another database", async (t) => {
    const other = await shopDatabase();
    const otherPool = new pg.Pool({ connectionString: other.url });
    t.after(() => otherPool.end().then(other.drop));

    await inbox.handle(otherPool, event, () => insert().then(() => runInTransaction(() => orders.update({ id: "a" }, { total: 2 }))));

    assert.deepEqual(await column(STATE), ["a2", "b1"]);
  });

  test("a deliberate write, which survives the handler's failure", async () => {
    await assert.rejects(inbox.handle(pool, event, () => sideWrites(insert).then(() => assert.fail("declined"))), /declined/);
    assert.deepEqual(await column(STATE), ["a1", "b1"]);
  });

  test("a write of work that outlives the handler", async () => {
    const { promise: hasEnded, resolve: end } = Promise.withResolvers<void>();
    let later: Promise<unknown> | undefined;
    await inbox.handle(pool, event, () => void (later = hasEnded.then(insert)));

    end();
    await later;
    assert.deepEqual(await column(STATE), ["a1", "b1", "e-1"]);
  });
});

test("a worker on a pool fails the event of such a write", async (t) => {
  const { body } = signedWebhook("A".repeat(32), { contract: "a.b", aggregateId: "a", payload: {} });
  await column(`INSERT INTO countersign.inbox_request
      (consumer_id, effect_generation, tenant_scope, event_id, contract_id, envelope_sha256, headers, body, time_limit, expires_at)
    VALUES ('billing', 0, 'system', 'e-1', 'a.b', sha256(''), '{}', convert_to($body$${body}$body$, 'UTF8'), '1 min', now() + '1 h')`);
  const failures = (): Promise<unknown[]> => column("SELECT split_part(excerpt, ':', 1) FROM countersign.inbox_request WHERE NOT is_permanent");

  const stop = new AbortController();
  const worker = inbox.run(pool, insert, { signal: stop.signal, logger: { warn: () => undefined } });
  t.after(() => (stop.abort(), worker));
  await waitUntil(async () => (await failures()).length + (await column(STATE)).length > 1);

  assert.deepEqual([await failures(), await column(STATE)], [["WriteOutsideTransaction"], ["a1"]]);
});
