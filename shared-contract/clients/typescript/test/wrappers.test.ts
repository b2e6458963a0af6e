/** Well-behaved applications that wrap, extend or remember a framework's objects. */

import assert from "node:assert/strict";
import { after, afterEach, describe, test, type TestContext } from "node:test";
import { drizzle } from "drizzle-orm/node-postgres";
import pg from "pg";
import { TransactionEnded } from "../src/countersign.js";
import { column, drop, inbox, received, reset, url } from "./cases.js";
import { assertSameRows, INCREMENT } from "./well-behaved.js";

class Shop extends pg.Client {
  #step = 1;

  get step(): number {
    return this.#step;
  }

  set step(step: number) {
    this.#step = step;
  }

  increment(): Promise<unknown> {
    return this.query("UPDATE orders SET total = total + $1", [this.#step]);
  }
}

type Query = (...values: unknown[]) => Promise<unknown>;

function singleConnectionPool(t: TestContext): pg.Pool {
  const pool = new pg.Pool({ connectionString: url, max: 1, idleTimeoutMillis: 0, Client: Shop });
  t.after(() => pool.end());
  return pool;
}

after(drop);

describe("a well-behaved handler on pg", () => {
  afterEach(reset);

  const known = new WeakSet<object>();
  const doubling = (query: Query): Query => (text, ...rest) => query(text === INCREMENT ? `${INCREMENT} + 1` : text, ...rest);
  const handlers: Record<string, (client: Shop) => Promise<unknown>> = {
    "wraps query, and restores it": async (client) => {
      const original = Reflect.get(client, "query") as Query;
      Object.assign(client, { query: doubling(original.bind(client)) });
      await client.query(INCREMENT);

      Object.assign(client, { query: original });
      await client.query(INCREMENT);
    },
    "defines query, and deletes it": async (client) => {
      Object.defineProperty(client, "query", { value: doubling(client.query.bind(client)), configurable: true });
      await client.query(INCREMENT);

      Reflect.deleteProperty(client, "query");
      await client.query(INCREMENT);
    },
    "wraps query once, to send a statement before each other one": (client) => {
      if (!known.has(client)) {
        known.add(client);
        const original = client.query.bind(client) as Query;
        const query: Query = (...values) => original("SET application_name = shop").then(() => original(...values));
        Object.assign(client, { query });
      }
      return client.query(INCREMENT);
    },
    "remembers clients in a WeakSet": async (client) => {
      if (!known.has(client)) {
        known.add(client);
        await client.query(`PREPARE increment AS ${INCREMENT}`);
      }
      await client.query("EXECUTE increment");
    },
    "uses a subclass with private fields": (client) => {
      assert.equal(client.constructor, Shop);
      assert.equal(client.setMaxListeners(20), client);
      client.step += 1;
      return client.increment();
    },
  };

  for (const [title, handler] of Object.entries(handlers)) {
    test(title, async (t) => {
      const pool = singleConnectionPool(t);
      const own = new Shop(url);
      await own.connect();
      t.after(() => own.end());

      await assertSameRows(column,
        () => own.query("BEGIN").then(() => handler(own)).then(() => own.query("COMMIT")),
        (event) => inbox.handle(pool, event, (client) => handler(client as unknown as Shop)));
    });
  }
});

describe("Drizzle behind a Proxy", () => {
  afterEach(reset);

  const lazy = <Target extends object>(target: Target): Target =>
    new Proxy({} as Target, { get: (_, name): unknown => Reflect.get(target, name) });

  test("that is lazy", async (t) => {
    const db = lazy(drizzle(singleConnectionPool(t)));

    await assertSameRows(column,
      () => db.transaction((tx) => tx.execute(INCREMENT)),
      (event) => inbox.handle(db, event, (tx) => tx.execute(INCREMENT)));
  });

  test("that sets the tenant", async (t) => {
    const plain = drizzle(singleConnectionPool(t));
    const transaction: typeof plain.transaction = (body) => plain.transaction(async (tx) => {
      await tx.execute("SET LOCAL shop.tenant = a");
      return body(tx);
    });
    const db = new Proxy(plain, { get: (_, name): unknown => (name === "transaction" ? transaction : Reflect.get(plain, name)) });
    const update = `${INCREMENT} WHERE id = current_setting('shop.tenant', true)`;

    await assertSameRows(column,
      () => db.transaction((tx) => tx.execute(update)),
      (event) => inbox.handle(db, event, (tx) => tx.execute(update)));
  });

  test("survives a lost connection", async (t) => {
    const db = lazy(drizzle(singleConnectionPool(t)));

    await assert.rejects(inbox.handle(db, received, (tx) => tx.execute("SELECT pg_terminate_backend(pg_backend_pid()), pg_sleep(60)")));

    assert.equal(await inbox.handle(db, received, (tx) => tx.execute(INCREMENT)), true);
  });
});

describe("the connection's next transaction is closed to", () => {
  afterEach(reset);

  test("the client of a failed handler", async (t) => {
    const client = new pg.Client(url);
    await client.connect();
    t.after(() => client.end());

    let kept: pg.Client;
    await assert.rejects(inbox.handle(client, received, (tx) => {
      kept = tx;
      throw new RangeError("declined");
    }), RangeError);

    await inbox.handle(client, received, () => assert.rejects(kept.query(INCREMENT), TransactionEnded));
  });

  test("the Drizzle transaction of a successful handler", async (t) => {
    const db = drizzle(singleConnectionPool(t));
    let late: () => Promise<unknown>;
    await inbox.handle(db, received, (tx) => {
      late = async () => tx.execute(INCREMENT);
    });

    await inbox.handle(db, { ...received, id: "e-2" }, () => assert.rejects(late));
  });
});
