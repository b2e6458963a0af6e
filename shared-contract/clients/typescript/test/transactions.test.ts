/** The frameworks, against PostgreSQL. ../test-latest-orms has Prisma 8 and MikroORM 7. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, afterEach, describe, test } from "node:test";
import { drizzle } from "drizzle-orm/node-postgres";
import postgres from "postgres";
import { DataTypes, Sequelize } from "sequelize";
import { AlreadyInTransaction, fromWebhook, Outbox } from "../src/countersign.js";
import { append, column, committed, drop, event, inbox, outbox, received, reset, testFramework, url } from "./cases.js";
import { CLIENT, CONTRACTS, temporaryDirectory } from "./database.js";
import { FRAMEWORKS, mikroOrm, oldPg, Order, typeOrmDataSource } from "./frameworks.js";
import { testModelHook } from "./hooks.js";

for (const [name, connect] of Object.entries(FRAMEWORKS)) {
  testFramework(name, connect);
}

describe("drivers that cannot report their transaction state", () => {
  const client = new oldPg.Client(url);
  const connected = client.connect();
  afterEach(reset);
  after(() => client.end());

  test("pg 8.16 without BEGIN", async () => {
    await connected;
    await assert.rejects(append(client, "a"), /send BEGIN first/);
    await assert.rejects(inbox.receive(client, received), /send BEGIN first/);
    await committed();
    assert.deepEqual(await column("SELECT 1 FROM countersign.inbox_receipt"), []);
  });

  test("a ROLLBACK cannot overtake an append", async () => {
    await Promise.all([client.query("BEGIN"), append(client, "a"), client.query("ROLLBACK")]);
    await committed();
  });

  test("a reserved postgres.js connection needs BEGIN", async (t) => {
    const sql = postgres(url);
    const reserved = await sql.reserve();
    t.after(() => (reserved.release(), sql.end()));
    await assert.rejects(append(reserved, "a"), /send BEGIN first/);
    await reserved`BEGIN`;
    await reserved`INSERT INTO orders VALUES ('b', 1)`;
    await append(reserved, "b");
    await reserved`COMMIT`;
    await committed("b");
  });

  test("other values are not handles", async () => {
    for (const handle of [undefined, null, {}, url, connected]) {
      await assert.rejects(append(handle, "a"), /TypeError: expected a transaction/);
    }
  });

  test("an unknown library's query method gives the list of supported handles", async () => {
    const handles = [
      { query: (plan: object) => "sql" in plan },
      { query: () => Promise.reject(new TypeError("use the sql tag")) },
      { query: () => undefined },
      { query: () => Promise.resolve({ recordset: [] }) },
    ];
    const supported = /TypeError: expected a transaction of pg, .* or MikroORM/;
    for (const handle of handles) {
      await assert.rejects(append(handle, "a"), supported);
      await assert.rejects(inbox.receive(handle as never, received), supported);
    }
    await assert.rejects(append(handles[0], "a", "invalid"), supported);
  });

  test("a wrapper of pg keeps its own errors", async () => {
    const error = new Error("Connection terminated");
    await assert.rejects(append({ query: () => Promise.reject(error) }, "a"), error);
  });
});

describe("framework specifics", () => {
  afterEach(reset);

  test("a lost value rolls back, and a bigint reaches a handler exactly", async (t) => {
    const sql = postgres(url);
    t.after(() => sql.end());
    const place = (payload: object): Promise<string> => sql.begin(async (tx) => {
      await tx`INSERT INTO orders VALUES ('a', 1)`;
      return outbox.append(tx, "shop.order.placed", "a", payload, { version: 2 });
    });

    await assert.rejects(place({ total: 1, customer: new Set(["Ada"]) }), /Refused: .*payload\/customer: is a Set/);
    await committed();

    await place({ total: 2n ** 63n - 1n });
    const [envelope] = await column("SELECT envelope_bytes FROM countersign.outbox_event");
    assert.deepEqual(fromWebhook(envelope as Buffer).payload, { total: 2n ** 63n - 1n });
  });

  test("Drizzle warns about a transaction that ended before the first append of the process", () => {
    const program = `
      import { drizzle } from "drizzle-orm/node-postgres";
      import { Outbox } from "./dist/src/countersign.js";
      const [db, outbox] = [drizzle(process.env.URL), new Outbox(process.env.CONTRACTS)];
      process.on("warning", ({ code }) => console.log(code));
      const ended = await db.transaction(async (tx) => tx);
      await db.transaction((tx) => outbox.append(process.env.ENDED ? ended : tx, "shop.order.placed", "a", null, { total: 1 }, { version: 2 }));
      await db.$client.end();`;
    const warnings = (ENDED: string): string => execFileSync(process.execPath, ["--input-type=module", "--no-warnings", "-e", program],
      { cwd: CLIENT, env: { ...process.env, URL: url, CONTRACTS, ENDED }, encoding: "utf8" }).trim();
    assert.deepEqual([warnings(""), warnings("yes")], ["", "COUNTERSIGN_ENDED_TRANSACTION"]);
  });

  test("Sequelize rejects a savepoint whose transaction has ended", async (t) => {
    const sequelize = new Sequelize(url, { logging: false, pool: { max: 1 } });
    t.after(() => sequelize.close());
    const transaction = await sequelize.transaction();
    const savepoint = await sequelize.transaction({ transaction });
    await transaction.rollback();
    await sequelize.transaction(() => assert.rejects(append(savepoint, "a"), /has ended/));
  });

  test("TypeORM's query runners and repositories need a transaction", async (t) => {
    const dataSource = await typeOrmDataSource(url).initialize();
    const runner = dataSource.createQueryRunner();
    t.after(() => dataSource.destroy());
    for (const handle of [dataSource.manager, dataSource.getRepository(Order), runner, runner.manager]) {
      await assert.rejects(append(handle, "a"), /dataSource\.transaction/);
    }
    await runner.startTransaction();
    const orders = runner.manager.getRepository(Order);
    await orders.insert([{ id: "a", total: 1 }, { id: "b", total: 1 }]);
    await outbox.appendMany(runner, [event("a")]);
    await outbox.appendMany(orders, [event("b")]);
    await runner.commitTransaction();
    await committed("a", "b");
  });

  test("MikroORM is flushed before an append, but not from a lifecycle hook", async (t) => {
    const orm = mikroOrm(url);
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

  test("schema synchronization keeps the outbox", async (t) => {
    const tables = "SELECT tablename FROM pg_tables WHERE schemaname = 'countersign' ORDER BY 1";
    const [before, orm, dataSource] = [await column(tables), mikroOrm(url), await typeOrmDataSource(url).initialize()];
    t.after(() => Promise.all([orm.close(), dataSource.destroy()]));
    assert.doesNotMatch(await orm.schema.getUpdateSchemaSQL(), /countersign/);
    await orm.schema.updateSchema();
    await dataSource.synchronize();
    assert.deepEqual(await column(tables), before);
  });

  test("newestVersion replaces the default version only", async (t) => {
    const framework = FRAMEWORKS["pg"]!(url);
    t.after(framework.close);
    const outbox = new Outbox(CONTRACTS, { newestVersion: true });
    await framework.transaction(async ({ handle: tx }) => {
      const orders = [{ id: "a", total: 1 }, { id: "b", total: 2 }];
      const ids = await outbox.appendMany(tx, orders.map(({ id, total }) => (
        { contract: "shop.order.placed", aggregateId: id, payload: { total } })));
      assert.equal(new Set(ids).size, 2);
    });
    assert.deepEqual(await column("SELECT payload_version FROM countersign.outbox_event"), [2, 2]);
    await assert.rejects(async () => framework.transaction(({ handle }) =>
      outbox.append(handle, "shop.order.placed", "a", null, { total: 1 }, { version: 1 })), /required/);
  });
});

describe("handle on a single connection", () => {
  afterEach(reset);

  test("a failed handler cannot write, and the client stays usable", async (t) => {
    const client = new oldPg.Client(url);
    await client.connect();
    t.after(() => client.end());
    const [db, insert, late] = [drizzle(client), "INSERT INTO orders VALUES ('a', 1)", [] as (() => Promise<unknown>)[]];
    await assert.rejects(inbox.handle(client, received, (tx) => (late.push(() => tx.query(insert)), assert.fail("declined"))), /declined/);
    await assert.rejects(inbox.handle(db, received, (tx) => (late.push(async () => tx.execute(insert)), assert.fail("declined"))), /declined/);
    await Promise.all(late.map((write) => assert.rejects(write)));
    assert.equal(await inbox.handle(db, received, (tx) => tx.execute(insert)), true);
    assert.deepEqual((await db.execute("SELECT id FROM orders")).rows, [{ id: "a" }]);
  });

  test("a transform that renames columns changes no answer", async (t) => {
    const sql = postgres(url, { transform: postgres.pascal });
    t.after(() => sql.end());
    const deliver = (): Promise<boolean> => inbox.handle(sql, received, (tx) => tx`INSERT INTO orders VALUES ('a', 1)`);
    assert.deepEqual([await deliver(), await deliver(), await column("SELECT id FROM orders")], [true, false, ["a"]]);
    await assert.rejects(outbox.checkContracts(sql), { name: "ContractMismatch" });
  });

  test("an altered answer is an error, and not a duplicate", async (t) => {
    for (const from of [() => null, (value: unknown) => String(value).toUpperCase()]) {
      const sql = postgres(url, { transform: { value: { from } } });
      t.after(() => sql.end());
      await assert.rejects(inbox.handle(sql, received, () => assert.fail("called")), /TypeError: .*unexpected value/);
    }
    assert.deepEqual(await column("SELECT 1 FROM countersign.inbox_receipt"), []);
  });

  test("refuses a pg client in a transaction, also under Drizzle", async (t) => {
    const client = new oldPg.Client(url);
    await client.connect();
    t.after(() => client.end());
    for (const database of [client, drizzle(client)]) {
      for (const statement of ["SELECT 1", "SELECT 1 / 0"]) {
        await client.query(`BEGIN; ${statement}`).catch(() => undefined);
        await assert.rejects(inbox.handle(database, received, () => assert.fail("called")), AlreadyInTransaction);
        await client.query("ROLLBACK");
      }
      assert.equal(await inbox.handle(database, received, () => undefined), true);
      await reset();
    }
    const [first, second] = ["e-1", "e-2"].map((id) => inbox.handle(client, { ...received, id }, () => undefined));
    await assert.rejects(second!, AlreadyInTransaction);
    assert.equal(await first, true);
    await assert.rejects(inbox.handle({}, received, () => undefined), /TypeError: expected a pool or client of pg/);
  });
});

describe("model hooks keep the commit order", () => {
  afterEach(reset);

  test("TypeORM's afterUpdate", async (t) => {
    const dataSource = await typeOrmDataSource(url).initialize();
    t.after(() => dataSource.destroy());
    type Data = { hook: (handle: unknown) => Promise<void> };
    dataSource.subscribers.push({ afterUpdate: ({ manager, queryRunner }) => (queryRunner.data as Data).hook(manager) });
    await testModelHook((total, hook) => dataSource.manager.save(Order, { id: "a", total }, { data: { hook } }));

    dataSource.subscribers[0] = { afterUpdate: ({ manager }) => append(manager, "a") };
    await assert.rejects(dataSource.manager.update(Order, "a", { total: 4 }), /no open transaction/);
    assert.deepEqual(await column("SELECT total FROM orders"), [4]);
  });

  test("Sequelize's afterUpdate", async (t) => {
    const sequelize = new Sequelize(url, { logging: false });
    t.after(() => sequelize.close());
    const update = async (total: number, hook: (handle: unknown) => Promise<unknown>, options: object): Promise<unknown> => {
      const columns = { id: { type: DataTypes.TEXT, primaryKey: true }, total: DataTypes.INTEGER };
      const model = sequelize.define("order", columns, { timestamps: false });
      model.afterUpdate(async (_, { transaction }) => void (await hook(transaction)));
      return (await model.findByPk("a"))!.update({ total }, options);
    };
    await testModelHook((total, hook) => sequelize.transaction((transaction) => update(total, hook, { transaction })));

    await assert.rejects(update(4, (handle) => append(handle, "a"), {}), TypeError);
    assert.deepEqual(await column("SELECT total FROM orders"), [4]);
  });

  test("MikroORM's afterUpdate", async (t) => {
    const orm = mikroOrm(url);
    t.after(() => orm.close());
    await testModelHook(async (total, hook) => {
      const em = orm.em.fork({ cloneEventManager: true });
      em.getEventManager().registerSubscriber({ afterUpdate: (updated) => hook(updated.em) });
      (await em.findOneOrFail(Order, { id: "a" })).total = total;
      await em.flush();
    });
  });
});

describe("schema identity", () => {
  const { transaction, close } = FRAMEWORKS["pg"]!(url);
  after(() => close().then(drop));

  test("a schema that is not UTF-8 is named with the remedy", (t) => {
    const directory = temporaryDirectory(t);
    writeFileSync(join(directory, "a.b.v1.schema.json"), '{"const": "café"}', "latin1");
    assert.throws(() => new Outbox(directory), /v1\.schema\.json: not valid UTF-8; save the file as UTF-8/);
  });

  test("only formatting may differ from the published schema", async (t) => {
    const [directory, file] = [temporaryDirectory(t), "shop.order.placed.v2.schema.json"];
    const schema = JSON.parse(readFileSync(join(CONTRACTS, file), "utf8")) as object;
    const appendWith = async (text: string): Promise<unknown> => {
      writeFileSync(join(directory, file), text);
      return transaction(({ handle }) => new Outbox(directory).append(handle, "shop.order.placed", "a", null, { total: 1 }, { version: 2 }));
    };
    await appendWith(`\uFEFF${JSON.stringify(Object.fromEntries(Object.entries(schema).reverse()), null, "\t")}`);
    await assert.rejects(appendWith(JSON.stringify({ ...schema, required: [] })), /schema_sha256/);
    assert.deepEqual(await column("SELECT vouched FROM countersign.outbox_event"), [true]);
  });
});
