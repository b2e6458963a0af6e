/** Prisma 8 and MikroORM 7, against PostgreSQL. */

import assert from "node:assert/strict";
import { after, afterEach, describe, test } from "node:test";
import { type EntityManager, EntitySchema, MikroORM, raw } from "@mikro-orm/postgresql";
import postgres from "@prisma/orm-postgres/runtime";
import postgresServerless from "@prisma/orm-postgres/serverless";
import { sqlstate } from "../dist/src/countersign.js";
import { prepareDatabase } from "../dist/src/testing.js";
import { append, column, committed, drop, inbox, outbox, reset, testFramework, url } from "../dist/test/cases.js";
import { CONTRACTS } from "../dist/test/database.js";
import type { Framework, Work } from "../dist/test/frameworks.js";
import { testModelHook } from "../dist/test/hooks.js";
import { contract } from "./contract.ts";

const prisma = (options: { cursor?: { batchSize: number } } = {}) =>
  postgres({ contract, url, verifyContractSignature: false, transactionOptions: { timeout: 90_000 }, ...options });

function usePrisma(db: ReturnType<typeof prisma>): Framework {
  const work = (tx: Parameters<Parameters<typeof db.transaction>[0]>[0]): Work => ({
    handle: tx,
    execute: (statement) => tx.execute(tx.raw.sql(Object.assign([statement], { raw: [statement] })).affectedCount().build()),
    savepoint: (body) => tx.transaction((nested) => body(work(nested))),
  });
  return {
    pool: db,
    close: () => db.close(),
    transaction: (body) => db.transaction((tx) => body(work(tx))),
    handle: (event, body) => inbox.handle(db, event, (tx) => body(work(tx))),
    async example() {
      await db.transaction(async (tx) => {
        const order = await tx.orm.public.Order.create({ id: "order-1", total: 42 });
        await outbox.append(tx, "shop.order.placed", order.id, null, { total: 42 }, { version: 2 });
      });
    },
  };
}

class Order {
  id = "";
  total = 0;
}

function mikroOrm(): MikroORM {
  const properties = { id: { type: "text", primary: true }, total: { type: "integer" } } as const;
  const entities = [new EntitySchema<Order>({ class: Order, tableName: "orders", properties })];
  return new MikroORM({ clientUrl: url, entities, schemaGenerator: { ignoreSchema: ["countersign"] } });
}

function useMikroOrm(): Framework {
  const orm = mikroOrm();
  const work = (em: EntityManager): Work => ({
    handle: em,
    execute: (statement) => em.execute(statement),
    select: () => em.qb(Order).select("*"),
    increment: () => em.qb(Order).update({ total: raw("total + 1") }),
    savepoint: (body) => em.transactional((nested) => body(work(nested))),
  });
  return {
    pool: orm.em.fork(), // orm.em itself follows the caller's transaction
    close: () => orm.close(),
    transaction: (body) => orm.em.fork().transactional((em) => body(work(em))),
    handle: (event, body) => inbox.handle(orm.em, event, (em) => body(work(em))),
    async example() {
      await orm.em.transactional(async (em) => {
        em.create(Order, { id: "order-1", total: 42 });
        await outbox.append(em, "shop.order.placed", "order-1", null, { total: 42 }, { version: 2 });
      });
    },
  };
}

testFramework("Prisma 8", () => usePrisma(prisma()));
testFramework("Prisma 8 with cursors", () => usePrisma(prisma({ cursor: { batchSize: 10 } })));
testFramework("MikroORM 7", useMikroOrm);

describe("framework specifics", () => {
  afterEach(reset);
  after(drop);

  for (const [name, connect] of [["Prisma 8", () => usePrisma(prisma())], ["MikroORM 7", useMikroOrm]] as const) {
    test(`${name} schedules, cancels and prepares a test database`, async (t) => {
      const { transaction, close } = connect();
      t.after(close);
      await transaction(async ({ handle }) => {
        await prepareDatabase(handle, CONTRACTS);
        const id = await outbox.schedule(handle, new Date(Date.now() + 60_000), "shop.order.placed", "a", { total: 1 }, { version: 2 });
        assert.deepEqual([await outbox.cancelScheduled(handle, id), await outbox.cancelScheduled(handle, id)], [true, false]);
        await outbox.scheduleByKey(handle, "k", new Date(Date.now() + 60_000), "shop.order.placed", "a", { total: 1 }, { version: 2 });
        assert.deepEqual([await outbox.cancelByKey(handle, "k"), await outbox.cancelByKey(handle, "k")], [true, false]);
      });
    });
  }

  test("Prisma 8's serverless connection needs a transaction", async (t) => {
    const db = await postgresServerless({ contract, verifyContractSignature: false }).connect({ url });
    t.after(() => db.close());
    await assert.rejects(append(db, "a"), /TypeError: .*db\.transaction/);
    await db.transaction(async (tx) => {
      await tx.orm.public.Order.create({ id: "a", total: 1 });
      await append(tx, "a");
    });
    await committed("a");
  });

  test("Prisma 8's runtime is not a handle", async (t) => {
    const db = prisma();
    t.after(() => db.close());
    // @ts-expect-error The client is a pool.
    await assert.rejects(outbox.cancelScheduled(db, "e-1"), /TypeError: .*pool/);
    await assert.rejects(append(db.runtime(), "a"), /TypeError: expected a transaction of pg, /);
    await committed();
  });

  test("a handler's result has a lazy query or a plan of Prisma 8", async (t) => {
    const db = prisma();
    t.after(() => db.close());
    const event = { id: "e-1", content: Buffer.from("") };
    await assert.rejects(inbox.handle(db, event, (tx) => tx.raw.sql`DELETE FROM orders`.affectedCount().build()), /instead of running/);
    await inbox.handle(db, event, async (tx) => {
      const queries = ["a", "b"].map((id) => tx.orm.public.Order.createAll([{ id, total: 1 }]));
      await queries[0];
      return queries;
    });
    assert.deepEqual(await column("SELECT id FROM orders ORDER BY id"), ["a", "b"]);
  });

  test("Prisma 8's own errors have their SQLSTATE", async (t) => {
    const { transaction, close } = usePrisma(prisma());
    t.after(close);
    await assert.rejects(async () => transaction(async ({ execute }) => execute("SELECT 1 / 0")), (error) => sqlstate(error) === "22012");
  });

  test("MikroORM 7 is flushed before an append, but not from a lifecycle hook", async (t) => {
    const orm = mikroOrm();
    t.after(() => orm.close());
    await orm.em.transactional(async (em) => {
      em.create(Order, { id: "a", total: 1 });
      await append(em, "a");
      assert.deepEqual(await em.execute("SELECT id FROM orders"), [{ id: "a" }]);
    });
    const em = orm.em.fork();
    em.getEventManager().registerSubscriber({ afterCreate: async (created) => void (await append(created.em, "b")) });
    em.create(Order, { id: "b", total: 1 });
    await em.flush();
    await committed("a", "b");
  });

  test("MikroORM 7's afterUpdate keeps the commit order", async (t) => {
    const orm = mikroOrm();
    t.after(() => orm.close());
    await testModelHook(async (total, hook) => {
      const em = orm.em.fork({ cloneEventManager: true });
      em.getEventManager().registerSubscriber({ afterUpdate: (updated) => hook(updated.em) });
      (await em.findOneOrFail(Order, { id: "a" })).total = total;
      await em.flush();
    });
  });

  test("MikroORM 7's schema synchronization keeps the outbox", async (t) => {
    const objects = `SELECT oid FROM pg_class WHERE relnamespace = 'countersign'::regnamespace
      UNION ALL SELECT oid FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace ORDER BY 1`;
    const [before, orm] = [await column(objects), mikroOrm()];
    t.after(() => orm.close());
    assert.doesNotMatch(await orm.schema.getUpdateSchemaSQL(), /countersign/);
    await orm.schema.update();
    assert.deepEqual(await column(objects), before);
  });
});
