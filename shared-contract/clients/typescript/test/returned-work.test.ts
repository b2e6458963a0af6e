/** Results of handlers that the tables of all frameworks do not cover. */

import assert from "node:assert/strict";
import { after, afterEach, describe, test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { promiseHooks } from "node:v8";
import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { integer, pgTable, text } from "drizzle-orm/pg-core";
import createKnex, { type Knex } from "knex";
import { Kysely, PostgresDialect } from "kysely";
import { Model } from "objection";
import pg from "pg";
import { column, drop, inbox, received, reset, url } from "./cases.js";
import { assertSameRows, INCREMENT } from "./well-behaved.js";

const INSERT = "INSERT INTO orders VALUES ('a', 0)";
const TOTALS = "SELECT total FROM orders";

class Order extends Model {
  static override tableName = "orders";
}

/** An application's own builder, which runs each time that it is awaited. */
class Increment {
  constructor(readonly trx: Knex.Transaction) {}

  async execute(): Promise<void> {
    await this.trx.raw(INCREMENT);
  }

  then(resolve: () => void, reject: () => void): Promise<void> {
    return this.execute().then(resolve, reject);
  }
}

describe("returned work", () => {
  const knex = createKnex({ client: "pg", connection: url });
  const pool = new pg.Pool({ connectionString: url, idleTimeoutMillis: 0 });
  afterEach(reset);
  after(() => Promise.all([knex.destroy(), pool.end()]).then(drop));

  test("Objection's awaited queries do not run again, from the first event on", async () => {
    async function handler(trx: Knex.Transaction): Promise<unknown> {
      const queries = [1, 10].map((step) => Order.query(trx).increment("total", step));
      await Promise.all(queries);
      return queries;
    }

    await assertSameRows(column, () => knex.transaction(handler), (event) => inbox.handle(knex, event, handler));
  });

  test("Objection's finished, running and unstarted twins each run once", async () => {
    await column(INSERT);

    await inbox.handle(knex, received, async (trx) => {
      const queries = [1, 1, 1].map((step) => Order.query(trx).increment("total", step));
      await queries[0];
      void queries[1]!.execute();
      return { queries, again: queries[2] };
    });

    assert.deepEqual(await column(TOTALS), [3]);
  });

  test("an Objection query that a handler starts and returns runs once, and its error fails the event", async () => {
    function handler(trx: Knex.Transaction): unknown {
      const query = Order.query(trx).insert({ id: "a", total: 0 } as object);
      query.catch(() => undefined);
      return query;
    }

    await inbox.handle(knex, received, handler);
    await assert.rejects(inbox.handle(knex, { ...received, id: "another" }, handler), { name: "UniqueViolationError" });

    assert.deepEqual(await column(TOTALS), [0]);
  });

  test("an async handler's Objection query runs once", async () => {
    await column(INSERT);

    await inbox.handle(knex, received, async (trx) => {
      const query = Order.query(trx).increment("total", 1);
      await query;
      return query;
    });

    assert.deepEqual(await column(TOTALS), [1]);
  });

  test("a builder that has changed since it ran runs again", async () => {
    const handlers = [
      async (trx: Knex.Transaction) => {
        const query = trx("orders").where("id", "a");
        await query;
        return query.increment("total");
      },
      async (trx: Knex.Transaction) => {
        const query = trx("orders").increment("total", 1);
        await query;
        return query.increment("total", 10);
      },
      async (trx: Knex.Transaction) => {
        const query = Order.query(trx).where("id", "a");
        await query;
        return query.increment("total", 1);
      },
    ];
    for (const handler of handlers) {
      await assertSameRows(column, () => knex.transaction<unknown>(handler), (event) => inbox.handle(knex, event, handler));
    }

    const [db, orders] = [drizzle(pool), pgTable("orders", { id: text(), total: integer() })];
    async function update(tx: Pick<typeof db, "update">): Promise<unknown> {
      const query = tx.update(orders).set({ total: sql`total + 1` }).$dynamic();
      await query.where(sql`false`);
      return query.where(sql`true`);
    }
    await assertSameRows(column, () => db.transaction(update), (event) => inbox.handle(db, event, update));
  });

  test("a builder that has run for an earlier event runs again", async () => {
    for (const shared of [knex("orders").increment("total"), Order.query(knex).increment("total", 1)]) {
      const handler = (trx: Knex.Transaction): PromiseLike<unknown> => shared.transacting(trx);

      await assertSameRows(column, () => knex.transaction(async (trx) => await handler(trx)), (event) => inbox.handle(knex, event, handler));
      await assertSameRows(column, () => knex.transaction(async (trx) => await handler(trx)),
        (event) => inbox.handle(knex, event, async (trx) => handler(trx)));
    }
  });

  test("a nested builder whose state is unknown fails the event, although the handler has written", async () => {
    for (const create of [(trx: Knex.Transaction) => new Increment(trx), () => knex("orders").increment("total")]) {
      const handled = inbox.handle(knex, received, (trx) => trx.raw(INSERT).then(() => [create(trx)]));

      await assert.rejects(handled, /TypeError: .*cannot tell whether/);
      assert.deepEqual(await column(TOTALS), []);
    }
  });

  test("the result itself is awaited if its state is unknown", () => assertSameRows(column,
    () => knex.transaction(async (trx) => await new Increment(trx)),
    (event) => inbox.handle(knex, event, (trx) => new Increment(trx))));

  test("a Kysely select is an error if the handler wrote nothing, or if the select would write", async () => {
    const db = new Kysely<{ orders: { id: string; total: number } }>({ dialect: new PostgresDialect({ pool }) });

    await assert.rejects(inbox.handle(db, received, (trx) => [trx.selectFrom("orders").selectAll()]), /TypeError: .*instead of running/);
    await assert.rejects(inbox.handle(db, received, async (trx) => {
      await trx.insertInto("orders").values({ id: "a", total: 0 }).execute();
      return trx.with("gone", (query) => query.deleteFrom("orders").returning("id")).selectFrom("gone").selectAll();
    }), /TypeError: .*instead of running/);
  });

  test("a large result is searched to its end, without a promise for each row", async (t) => {
    const rows = Array.from({ length: 20_000 }, (_, id) => ({ id, tags: ["a"] }));
    let promises = 0;
    t.after(promiseHooks.onInit(() => (promises += 1)) as () => void);

    await inbox.handle(knex, received, (trx) => new Map<number, object>(rows.entries()).set(-1, { last: trx.raw(INSERT) }));

    assert.ok(promises < rows.length, `${promises} promises`);
    assert.deepEqual(await column(TOTALS), [0]);
  });

  test("a promise that keeps the transaction open is reported after ten seconds, and can fail the event", async (t) => {
    t.mock.timers.enable({ apis: ["setTimeout"] });
    const warn = t.mock.method(process, "emitWarning", () => undefined);
    const warnings: number[] = [];
    async function background(): Promise<never> {
      await setImmediate();
      for (const millis of [9_999, 1, 60_000]) {
        t.mock.timers.tick(millis);
        warnings.push(warn.mock.callCount());
      }
      throw new RangeError("declined");
    }

    await assert.rejects(inbox.handle(pool, received, () => ({ later: background() })), RangeError);

    assert.deepEqual(warnings, [0, 1, 1]);
    assert.match(String(warn.mock.calls[0]!.arguments[0]), /returned a promise .* do not return it/);
  });
});
