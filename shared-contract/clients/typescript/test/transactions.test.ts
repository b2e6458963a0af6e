/** One table of cases, on every framework, against PostgreSQL. */

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { execFileSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, afterEach, describe, test } from "node:test";
import { setImmediate as setImmediateAsync } from "node:timers/promises";
import { inspect } from "node:util";
import postgres from "postgres";
import { Sequelize } from "sequelize";
import { type Handle, IdentityCollision, Inbox, MalformedEvent, type NewEvent, type Options, Outbox, Refused, sqlstate, TooOld } from "../src/countersign.js";
import { CLIENT, CONTRACTS, shopDatabase, temporaryDirectory, waitUntil } from "./database.js";
import { type Body, FRAMEWORKS, mikroOrm, oldPg, Order, typeOrmDataSource, type Work } from "./frameworks.js";

const { url, column, drop } = await shopDatabase();
const outbox = new Outbox(CONTRACTS);
const inbox = new Inbox("billing");
const received = { id: "e-1", content: Buffer.from([0, 255, 1]), tenantId: "acme", writtenAt: new Date() };

const append = (handle: unknown, id: string, total: unknown = 1, options: Options = {}): Promise<string> =>
  outbox.append(handle as Handle, "shop.order.placed", id, null, { total, customer: "hunter2?" }, { version: 2, ...options });

async function place({ handle, execute }: Work, id: string, total: unknown = 1, options: Options = {}): Promise<string> {
  await execute(`INSERT INTO orders VALUES ('${id}', 1)`);
  return append(handle, id, total, options);
}

const event = (aggregateId: string, total: unknown = 1): NewEvent =>
  ({ contract: "shop.order.placed", version: 2, aggregateId, payload: { total } });

interface Envelope {
  aggregate: { id: string };
  payload: { total: number };
}
const envelopes = async (): Promise<Envelope[]> =>
  (await column("SELECT convert_from(envelope_bytes, 'UTF8')::json FROM countersign.outbox_event ORDER BY position")) as Envelope[];

/** Asserts that exactly these orders are committed, each with its event. */
async function committed(...ids: string[]): Promise<void> {
  assert.deepEqual(await column("SELECT id FROM orders ORDER BY id"), ids);
  assert.deepEqual((await envelopes()).map((event) => event.aggregate.id), ids);
}

const reset = (): Promise<unknown> => column(`SET search_path = public, countersign; DELETE FROM orders; DELETE FROM outbox_event;
  DELETE FROM outbox_waiting; DELETE FROM inbox_receipt; DELETE FROM inbox_receipt_horizon`);

for (const [name, connect] of Object.entries(FRAMEWORKS)) {
  describe(name, () => {
    const framework = connect(url);
    const transaction = async (body: Body): Promise<unknown> => framework.transaction(body);
    afterEach(reset);
    after(framework.close);

    test("commit", async () => {
      await framework.example();
      await committed("order-1");
    });

    test("rollback", async () => {
      await assert.rejects(transaction(async (work) => {
        await place(work, "a");
        throw new Error("declined");
      }), /declined/);
      await committed();
    });

    test("caught rejection", async () => {
      const commit = transaction((work) => assert.rejects(place(work, "a", "x"), { findings: ["payload/total: type number"] }));
      // With pg, the caller sends COMMIT and sees the answer.
      await (name.startsWith("pg") ? commit : assert.rejects(commit, (error) => sqlstate(error) === "CS001"));
      await committed();
      await transaction((work) => place(work, "b"));
      await committed("b");
    });

    /** Writes a row, catches the error of `fail` and returns it. The framework must not report a commit. */
    async function caught(fail: Body): Promise<unknown> {
      let error: unknown;
      const commit = transaction(async (work) => {
        await work.execute("INSERT INTO orders VALUES ('lost', 1)");
        await fail(work).catch((thrown: unknown) => (error = thrown));
      });
      await (name.startsWith("pg") ? commit : assert.rejects(commit));
      assert.deepEqual(await column("SELECT id FROM orders WHERE id = 'lost'"), []);
      return error;
    }

    test("caught rejection by the database", async () => {
      for (const id of [" a", "a\0"]) {
        const error = await caught(({ handle }) => append(handle, id));
        assert.ok(error instanceof Refused);
        assert.match(error.findings.join(), /^aggregate_id: /);
      }
      assert.equal(sqlstate(await caught(({ handle }) => append(handle, "a", 1, { eventIndex: 0.5 }))), "22P02");
      await committed();
    });

    test("caught duplicate", async () => {
      await transaction((work) => place(work, "a", 1, { eventId: "e-1" }));
      const error = await caught(({ handle }) => append(handle, "b", 1, { eventId: "e-1" }));
      assert.equal(sqlstate(error), "23505");
      assert.match(String(error), /"outbox_event/);
      await committed("a");
    });

    test("caught freeze", async (t) => {
      await column("UPDATE countersign.outbox_route SET open = false");
      t.after(() => column("UPDATE countersign.outbox_route SET open = true"));
      assert.equal(sqlstate(await caught(({ handle }) => append(handle, "a"))), "CS002");
      await committed();
    });

    test("caught inbox error", async () => {
      await transaction(({ handle }) => inbox.receive(handle, received));
      const error = await caught(({ handle }) => inbox.receive(handle, { ...received, content: Buffer.from("other") }));
      assert.ok(error instanceof IdentityCollision);
    });

    test("each role is enough for its calls", async () => {
      const as = (role: string, body: Body): Body => async (work) => {
        await work.execute(`SET LOCAL ROLE countersign_${role}`);
        return body(work);
      };
      await transaction(as("business", ({ handle }) => append(handle, "a")));
      assert.ok((await caught(as("business", ({ handle }) => append(handle, " a")))) instanceof Refused);
      await transaction(as("consumer", ({ handle }) => inbox.receive(handle, received)));
      const error = await caught(as("consumer", ({ handle }) => inbox.receive(handle, { ...received, id: "" })));
      assert.ok(error instanceof MalformedEvent);
    });

    test("wrong handle", async () => {
      await assert.rejects(transaction((work) => place({ ...work, handle: framework.pool as Handle }, "a")), /TypeError: .*pool/);
      await assert.rejects(inbox.receive(framework.pool as Handle, received), /TypeError: .*pool/);
      let ended: unknown;
      await transaction(({ handle }) => Promise.resolve(void (ended = handle)));
      await assert.rejects(append(ended, "a"), /transaction/i);
      await committed();
    });

    // A pg client is the connection itself, and postgres.js 3 does not say when its transaction ends.
    if (!name.startsWith("pg") && name !== "postgres.js 3") {
      test("an ended transaction whose connection is in use again", async () => {
        let ended: unknown;
        await transaction(({ handle }) => Promise.resolve(void (ended = handle)));
        const unrelated = AsyncLocalStorage.bind(() => append(ended, "a")); // MikroORM follows the async context
        await transaction(() => assert.rejects(unrelated(), /transaction/i));
        await committed();
      });
    }

    // postgres.js 3 never settles a query that is queued behind a ROLLBACK.
    if (name !== "postgres.js 3") {
      test("an append that races the rollback", async () => {
        const attempts: Promise<unknown>[] = [];
        let isEnding = true;
        await assert.rejects(transaction(({ handle }) => {
          const attempt = (): void => {
            attempts.push(append(handle, "a").catch(() => undefined));
            if (isEnding && attempts.length < 20) {
              setImmediate(attempt);
            }
          };
          setImmediate(attempt);
          return Promise.reject(new Error("declined"));
        }).finally(() => (isEnding = false)), /declined/);
        await setImmediateAsync();
        await Promise.all(attempts);
        await committed();
      });
    }

    test("a batch is stored as single appends are", async () => {
      const shared = { version: 2, eventIndex: 3, occurredAt: new Date(86_400_001), tenantId: "acme", correlationId: "c", causationId: "d" };
      const payload = ' {"total": 1.10, "customer": "Zoë ? $1 \\" \\u0041"}';
      const events = ["b", 'a"é', "b"].map((aggregateId, index) =>
        ({ ...shared, contract: "shop.order.placed", aggregateId, sequence: 2n ** 52n + BigInt(index), payload, eventId: `e-${index}` }));
      const stored = async (): Promise<unknown[]> =>
        column("SELECT to_jsonb(e) - 'position' - 'created_at' FROM countersign.outbox_event e ORDER BY position");
      await transaction(async ({ handle }) => {
        for (const { contract, aggregateId, sequence, payload, ...options } of events) {
          await outbox.append(handle, contract, aggregateId, sequence, payload, options);
        }
      });
      const singles = await stored();
      await reset();
      await transaction(async ({ handle, execute }) => {
        await execute("SET LOCAL ROLE countersign_business");
        assert.deepEqual(await outbox.appendMany(handle, events), ["e-0", "e-1", "e-2"]);
        assert.deepEqual(await outbox.appendMany(handle, []), []);
      });
      assert.deepEqual(await stored(), singles);
    });

    test("caught rejection of a batch", async () => {
      for (const [invalid, finding] of [[event("b", "x"), /^payload\/total: type number$/], [event(" b"), /^aggregate_id: /]] as const) {
        const error = await caught(({ handle }) => outbox.appendMany(handle, [event("a"), invalid, event("c")]));
        assert.ok(error instanceof Refused, String(error));
        assert.match(error.findings.join(), finding);
        assert.equal(error.index, 1);
      }
      const twice = { ...event("a"), eventId: "e-1" };
      assert.equal(sqlstate(await caught(({ handle }) => outbox.appendMany(handle, [twice, twice]))), "23505");
      await committed();
    });

    test("savepoint", async () => {
      await transaction(async (work) => {
        await work.savepoint((nested) => place(nested, "a"));
        await assert.rejects(async () => work.savepoint((nested) => place(nested, "b", "x")), Refused);
        await assert.rejects(async () => work.savepoint((nested) => place(nested, " c")), Refused);
        await assert.rejects(async () => work.savepoint((nested) => place(nested, "d").then(() => assert.fail("declined"))), /declined/);
        await place(work, "e");
      });
      await committed("a", "e");
    });

    test("concurrent updates of one aggregate", async () => {
      await column("INSERT INTO orders VALUES ('a', 0)");
      const update = async ({ handle, execute }: Work, total: number): Promise<void> => {
        await execute(`UPDATE orders SET total = ${total}`);
        await append(handle, "a", total);
      };
      let second: Promise<unknown> | undefined;
      await transaction(async (work) => {
        await update(work, 1);
        second = transaction((other) => update(other, 2));
        const blocked = "SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'";
        await waitUntil(async () => (await column(blocked)).length > 0);
      });
      await second;
      assert.deepEqual(await column("SELECT total FROM orders"), [2]);
      assert.deepEqual((await envelopes()).map((event) => event.payload.total), [1, 2]);
    });

    test("every argument arrives unchanged", async () => {
      const [id, occurredAt] = ["2026-01-02T03:04:05.000Z", new Date("2026-01-02T03:04:05.678Z")];
      const payload = '{"total": 1.10, "customer": "Zoë ? $1 \\\\"}';
      const options = { version: 2, eventIndex: 3, occurredAt, tenantId: "acme" };
      let eventId = "";
      await transaction(async ({ handle }) => (eventId = await outbox.append(handle, "shop.order.placed", id, 2n ** 53n - 1n, payload, options)));
      const [envelope] = (await column("SELECT convert_from(envelope_bytes, 'UTF8') FROM countersign.outbox_event")) as [string];
      for (const part of [`"eventId":"${eventId}"`, `"${id}"`, "9007199254740991", '"eventIndex":3', "03:04:05.678", '"acme"', payload]) {
        assert.ok(envelope.includes(part), `${part} in ${envelope}`);
      }
    });

    test("a duplicate has its SQLSTATE and does not quote the payload", async () => {
      let eventId = "";
      await transaction(async (work) => (eventId = await place(work, "a")));
      await assert.rejects(transaction((work) => place(work, "b", 1, { eventId })), (error) => {
        assert.equal(sqlstate(error), "23505");
        assert.doesNotMatch(inspect(error, { depth: 9 }), /hunter2/);
        return true;
      });
      await committed("a");
    });

    test("inbox", async () => {
      const answers: boolean[] = [];
      const receive = (change = {}, into = inbox): Promise<unknown> =>
        transaction(async ({ handle }) => answers.push(await into.receive(handle, { ...received, ...change })));
      await assert.rejects(transaction(({ handle }) => inbox.receive(handle, received).then(() => assert.fail("declined"))), /declined/);
      await Promise.all([receive(), receive()]);
      await receive({ tenantId: undefined });
      assert.deepEqual(answers.sort(), [false, true, true]);

      await assert.rejects(receive({ content: Buffer.from("other") }), IdentityCollision);
      await assert.rejects(receive({ id: undefined }), TypeError);
      for (const change of [{ id: "" }, { id: "a\0" }, { tenantId: "\ud83d" }]) {
        await assert.rejects(receive(change), MalformedEvent);
      }
      await assert.rejects(receive({}, new Inbox("billing", { retentionDays: 1 })), /RangeError: .*at least 31 days/);
      await column("UPDATE countersign.inbox_receipt SET received_at = now() - interval '61 days'; SELECT countersign.purge_receipts('billing')");
      await assert.rejects(receive({ writtenAt: new Date(Date.now() - 62 * 86_400_000) }), TooOld);
    });
  });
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
});

describe("framework specifics", () => {
  afterEach(reset);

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

describe("schema identity", () => {
  const { transaction, close } = FRAMEWORKS["pg"]!(url);
  after(() => close().then(drop));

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
