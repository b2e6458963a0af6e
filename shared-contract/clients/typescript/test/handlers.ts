/** Whatever a handler does with its transaction, `handle` resolves only if the event's effect has committed once. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { AlreadyInTransaction, IdentityCollision, Inbox, isPermanentFailure, sqlstate, TransactionAborted, TransactionEnded } from "../src/countersign.js";
import { type Database, waitUntil } from "./database.js";
import type { Body, Framework, Work } from "./frameworks.js";
import { INCREMENT, start, testWellBehavedHandlers } from "./well-behaved.js";

const event = { id: "e-1", content: Buffer.from("content"), tenantId: "acme" };
const write: Body = async ({ execute }) => execute("INSERT INTO orders VALUES ('effect', 1)");
const ignore = (): void => undefined;

/** Ends the transaction with the framework's own method, or as SQL text if it has none. */
async function end({ handle, execute }: Work, verb: "commit" | "rollback"): Promise<void> {
  type Methods = Record<string, (() => unknown) | undefined>;
  const { queryRunner } = handle as { queryRunner?: Methods };
  const method = queryRunner?.[`${verb}Transaction`]?.bind(queryRunner) ?? (handle as unknown as Methods)[verb]?.bind(handle);
  await ("selectDistinctOn" in handle || !method ? execute(verb) : method()); // Drizzle's rollback() only throws
}

/** What each handler does after its write, and the error that `handle` must reject with. */
const HANDLERS: [string, Body, assert.AssertPredicate?][] = [
  ["behaves", () => Promise.resolve()],
  ["uses savepoints", async (work) => {
    await work.savepoint(async ({ execute }) => execute("SELECT 1"));
    await assert.rejects(async () => work.savepoint(write), (error) => sqlstate(error) === "23505");
  }],
  ["commits", (work) => end(work, "commit"), TransactionEnded],
  ["swallows its commit's error", (work) => end(work, "commit").catch(ignore), TransactionEnded],
  ["commits as text", async ({ execute }) => execute("COMMIT"), TransactionEnded],
  ["swallows the error of a commit as text", async ({ execute }) => execute("COMMIT").then(ignore, ignore), TransactionEnded],
  ["rolls back", (work) => end(work, "rollback"), TransactionEnded],
  ["rolls back as text", async ({ execute }) => execute("ROLLBACK"), TransactionEnded],
  ["writes in a new transaction", async (work) => work.execute("ROLLBACK AND CHAIN").then(() => write(work)), TransactionEnded],
  ["swallows a unique violation", (work) => write(work).catch(ignore), TransactionAborted],
  ["continues after a swallowed error", (work) => write(work).catch(() => write(work)), TransactionAborted],
  ["swallows an error inside a savepoint", async (work) => work.savepoint((nested) => write(nested).catch(ignore)), Error],
  ["returns other values", ({ handle }) => {
    const result = { handle, rows: [{ then: 1 }], callbacks: [ignore], cycle: {}, get lazy(): never { return assert.fail("read"); } };
    return Promise.resolve(Object.assign(result, { cycle: result }));
  }],
  ["returns a failure among its results", () => Promise.resolve([1, Promise.reject(new RangeError("declined"))]), RangeError],
  ["throws", () => Promise.reject(new RangeError("declined")), RangeError],
  ["is cancelled", () => Promise.resolve(AbortSignal.abort()).then((signal) => signal.throwIfAborted()), { name: "AbortError" }],
  ["hangs, and swallows the timeout", async ({ execute }) => {
    await execute("SET LOCAL statement_timeout = 20");
    await execute("SELECT pg_sleep(600)::text").then(ignore, ignore);
  }, TransactionAborted],
];

const IDLE_TRANSACTIONS = "FROM pg_stat_activity WHERE datname = current_database() AND state = 'idle in transaction'";

/** Results that hold two statements, and whether the handler has started both. */
const RESULTS: [string, (create: () => object) => unknown, boolean?][] = [
  ["an array", (create) => [create(), create()]],
  ["nested collections", (create) => ({ set: new Set([create()]), map: new Map([[1, Promise.resolve([create()])]]) })],
  ["a generator", function* (create) { yield create(); yield create(); }],
  ["an asynchronous generator", async function* (create) { yield await start(create()); await start(create()); }, true],
  ["the twin of a finished statement", (create) => start(create()).then(() => [create()])],
  ["finished statements", async (create) => {
    const queries = [create(), create()];
    await Promise.all(queries.map(start));
    return queries;
  }, true],
  ["running statements", (create) => [create(), create()].map((query) => (void start(query), query)), true],
  ["slow promises", (create) => [1, 2].map(() => setImmediate().then(() => start(create()))), true],
];

function signal(): { wait: Promise<void>; send: () => void } {
  let send = ignore;
  return { wait: new Promise((resolve) => (send = resolve)), send };
}

/** Registers the cases for one framework. The caller empties the tables after each. */
export function testHandlers(
  name: string, framework: Framework, connect: (url: string) => Framework, { url, column }: Pick<Database, "url" | "column">,
): void {
  /** Compares the acknowledgement with the effects, and then delivers the event again. */
  async function verify(acknowledged: boolean): Promise<void> {
    const stored = (): Promise<unknown[]> => column("SELECT id FROM orders UNION ALL SELECT event_id FROM countersign.inbox_receipt");
    assert.deepEqual(await stored(), acknowledged ? ["effect", "e-1"] : []);
    assert.equal(await framework.handle(event, write), !acknowledged);
    assert.deepEqual(await stored(), ["effect", "e-1"]);
  }

  testWellBehavedHandlers(framework, column);

  for (const [title, handler, error] of HANDLERS) {
    test(`a handler that ${title}`, async (t) => {
      t.mock.method(console, "warn", ignore); // Sequelize reports a failed commit
      t.mock.method(console, "log", ignore); // postgres.js prints the server's warnings
      const handled = framework.handle(event, (work) => write(work).then(() => handler(work)));
      await (error ? assert.rejects(handled, error) : handled);
      await verify(!error);
    });
  }

  test("a handler that leaves a failing statement running", async () => {
    let straggler: PromiseLike<unknown> | undefined;
    const handled = framework.handle(event, async (work) => {
      await write(work);
      straggler = work.execute("SELECT 1").then(() => write(work)).then(ignore, ignore);
    });
    const acknowledged = await handled.catch(() => false);
    await straggler;
    await verify(acknowledged);
  });

  for (const [title, result, isStarted] of RESULTS) {
    test(`a handler that returns ${title}`, async () => {
      for (const usesBuilder of [false, true]) {
        await column("DELETE FROM countersign.inbox_receipt; DELETE FROM orders; INSERT INTO orders VALUES ('effect', 0)");
        const handled = framework.handle(event, ({ execute, increment }) =>
          Promise.resolve(result(usesBuilder && increment ? increment : () => execute(INCREMENT))));
        const needsExecute = usesBuilder && !isStarted && ["Kysely", "TypeORM", "MikroORM 7"].includes(name);
        await (needsExecute ? assert.rejects(handled, /TypeError: .*instead of running/) : handled);
        assert.deepEqual(await column("SELECT total FROM orders UNION ALL SELECT 1 FROM countersign.inbox_receipt"), needsExecute ? [0] : [2, 1]);
      }
    });
  }

  test("a handler that is not async, and returns a statement that it has started", async () => {
    for (const usesBuilder of [false, true]) {
      await column("DELETE FROM countersign.inbox_receipt; DELETE FROM orders; INSERT INTO orders VALUES ('effect', 0)");

      await framework.handle(event, ({ execute, increment }) => {
        const query = usesBuilder && increment ? increment() : execute(INCREMENT);
        void ("then" in query ? (query as PromiseLike<unknown>).then(ignore, ignore) : start(query));
        return query as Promise<unknown>;
      });

      assert.deepEqual(await column("SELECT total FROM orders UNION ALL SELECT 1 FROM countersign.inbox_receipt"), [1, 1]);
    }
  });

  for (const [state, waits] of [["finished", true], ["running", false]] as const) {
    test(`an async handler that returns a ${state} statement`, async () => {
      for (const usesBuilder of [false, true]) {
        await column("DELETE FROM countersign.inbox_receipt; DELETE FROM orders; INSERT INTO orders VALUES ('effect', 0)");

        await framework.handle(event, async ({ execute, increment }) => {
          const query = usesBuilder && increment ? increment() : execute(INCREMENT);
          const running = "then" in query ? (query as PromiseLike<unknown>).then(ignore, ignore) : start(query);
          if (waits) {
            await running;
          }
          return query;
        });

        assert.deepEqual(await column("SELECT total FROM orders UNION ALL SELECT 1 FROM countersign.inbox_receipt"), [1, 1]);
      }
    });
  }

  test("a handler that returns a savepoint's statements", async () => {
    const acknowledged = await framework.handle(event, (work) =>
      write(work).then(() => work.savepoint(({ execute }) => Promise.resolve([execute(INCREMENT)])))).catch(() => false);
    assert.deepEqual(await column("SELECT total FROM orders UNION ALL SELECT 1 FROM countersign.inbox_receipt"), acknowledged ? [2, 1] : []);
  });

  test("a handler that only returns a function", async () => {
    await assert.rejects(framework.handle(event, (work) => Promise.resolve(() => write(work))), /TypeError: .*instead of running/);
    await verify(false);
  });

  for (const inSavepoint of [false, true]) {
    test(`a handler whose work outlives its failure${inSavepoint ? " in a savepoint" : ""}`, async (t) => {
      t.mock.method(console, "warn", ignore);
      const [selecting, failed, finished] = [signal(), signal(), signal()];
      const line: Body = async (work) => {
        await Promise.allSettled([work.execute("SELECT pg_sleep(0.01)::text"), setImmediate().then(selecting.send)]);
        await write(work).catch(ignore);
        await failed.wait;
        await write(work).finally(finished.send);
      };
      await assert.rejects(framework.handle(event, (work) => Promise.all([
        inSavepoint ? work.savepoint(line) : line(work), selecting.wait.then(() => assert.fail("declined"))])), /declined/);
      failed.send();
      await finished.wait;
      await verify(false);
    });
  }

  for (const ending of ["loses its connection", "rolls back"]) {
    test(`a handler that ${ending} leaves the next transaction alone`, async (t) => {
      t.mock.method(console, "warn", ignore);
      const single = connect(name.includes("postgres.js") && ending !== "rolls back" ? `${url}?max=1` : url);
      t.after(single.close);
      const [ended, reused, returning] = [signal(), signal(), signal()];
      const first = assert.rejects(single.handle({ ...event, id: "e-0" }, async ({ execute }) => {
        await (ending === "rolls back" ? execute("ROLLBACK").then(ignore, ignore) : terminate());
        ended.send();
        await reused.wait.then(returning.send);
      }));
      await ended.wait;
      await assert.rejects(single.handle(event, async (work) => {
        await write(work);
        reused.send();
        await Promise.all([returning.wait, first]);
        for (let roundTrips = 0; roundTrips < 3; roundTrips++) {
          await work.execute("SELECT 1");
        }
        assert.fail("declined");
      }), /declined/);
      await verify(false);
    });
  }

  if (name.includes("postgres.js")) {
    test("a connection that is lost during a statement fails only that attempt", async (t) => {
      const single = connect(`${url}?max=1`);
      t.after(single.close);
      const lose: Body = async ({ execute }) => execute("SELECT pg_terminate_backend(pg_backend_pid()), pg_sleep(60)");
      await assert.rejects(single.handle(event, lose));
      await assert.rejects(single.handle(event, async (work) => work.savepoint(lose)));
      await verify(await single.handle(event, write));
    });
  }

  async function terminate(): Promise<void> {
    const pids = await column(`SELECT pid, pg_terminate_backend(pid) ${IDLE_TRANSACTIONS}`);
    await waitUntil(async () => (await column(`SELECT 1 FROM pg_stat_activity WHERE pid IN (${pids.join()})`)).length === 0);
  }

  test("only rejected data is a permanent failure", async (t) => {
    t.mock.method(console, "log", ignore);
    await assert.rejects(framework.handle(event, (work) => write(work).then(() => write(work))), isPermanentFailure);
    await assert.rejects(framework.handle({ ...event, id: "" }, write), isPermanentFailure);
    // MikroORM drops a URL's parameters, and the tests of Prisma 8 have a fixed URL.
    if (!/^(MikroORM|Prisma 8)/.test(name)) {
      const broken = connect(`${url}?options=-c%20TimeZone%3DNowhere/Else`);
      t.after(() => broken.close().catch(ignore));
      const isOutage = (error: unknown): boolean => sqlstate(error) === "22023" && !isPermanentFailure(error);
      await assert.rejects(framework.handle(event, async () => broken.transaction(write)), isOutage);
      await assert.rejects(broken.handle(event, write), isOutage);
    }
    await verify(false);
  });

  if (/^(pg|postgres.js 3|Drizzle|TypeORM|Sequelize)/.test(name)) {
    test("statements that a handler leaves running commit with its receipt, and later ones are rejected", async () => {
      let kept: Work | undefined;
      await framework.handle(event, (work) => {
        kept = work;
        void work.execute("SELECT 1").then(() => work.execute("SELECT 2")).then(() => work.execute("SELECT 3")).then(() => write(work));
        return Promise.resolve();
      });
      assert.deepEqual(await column("SELECT id FROM orders WHERE xmin::text::bigint <= (SELECT xmin::text::bigint FROM countersign.inbox_receipt)"), ["effect"]);
      await assert.rejects(async () => kept!.execute("SELECT 1"));
    });
  }

  // These drivers never settle a statement that they send on a lost connection, with or without the inbox.
  if (!name.endsWith("postgres.js 3") && name !== "Prisma 8 with cursors") {
    test("a handler that blocks the thread until its connection is lost", async (t) => {
      t.mock.method(console, "warn", ignore);
      await assert.rejects(framework.handle(event, async (work) => {
        await write(work);
        execFileSync("psql", ["--no-psqlrc", url, "--command", `SELECT pg_terminate_backend(pid) ${IDLE_TRANSACTIONS}`]);
      }));
      await verify(false);
    });
  }

  test("handle refuses a transaction, and reports the inbox's errors", async () => {
    await framework.transaction(async (work) => {
      await write(work);
      await assert.rejects(new Inbox("billing").handle(work.handle, event, () => assert.fail("called")), AlreadyInTransaction);
    });
    assert.deepEqual(await column("SELECT id FROM orders"), ["effect"]);
    await framework.handle(event, () => Promise.resolve());
    await assert.rejects(framework.handle({ ...event, content: Buffer.from("other") }, write), IdentityCollision);
  });
}
