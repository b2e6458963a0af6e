/** Whatever a handler does with its transaction, `handle` resolves only if the event's effect has committed once. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";
import { AlreadyInTransaction, IdentityCollision, Inbox, sqlstate, TransactionAborted, TransactionEnded } from "../src/countersign.js";
import type { Database } from "./database.js";
import type { Body, Framework, Work } from "./frameworks.js";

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
  ["throws", () => Promise.reject(new RangeError("declined")), RangeError],
  ["is cancelled", () => Promise.resolve(AbortSignal.abort()).then((signal) => signal.throwIfAborted()), { name: "AbortError" }],
  ["hangs, and swallows the timeout", async ({ execute }) => {
    await execute("SET LOCAL statement_timeout = 20");
    await execute("SELECT pg_sleep(600)::text").then(ignore, ignore);
  }, TransactionAborted],
];

/** Registers the cases for one framework. The caller empties the tables after each. */
export function testHandlers(name: string, framework: Framework, { url, column }: Pick<Database, "url" | "column">): void {
  /** Compares the acknowledgement with the effects, and then delivers the event again. */
  async function verify(acknowledged: boolean): Promise<void> {
    const stored = (): Promise<unknown[]> => column("SELECT id FROM orders UNION ALL SELECT event_id FROM countersign.inbox_receipt");
    assert.deepEqual(await stored(), acknowledged ? ["effect", "e-1"] : []);
    assert.equal(await framework.handle(event, write), !acknowledged);
    assert.deepEqual(await stored(), ["effect", "e-1"]);
  }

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

  // These drivers never settle a statement that they send on a lost connection, with or without the inbox.
  if (!name.endsWith("postgres.js 3") && name !== "Prisma 8 with cursors") {
    test("a handler that blocks the thread until its connection is lost", async (t) => {
      t.mock.method(console, "warn", ignore);
      const terminate = `SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = current_database() AND state = 'idle in transaction'`;
      await assert.rejects(framework.handle(event, async (work) => {
        await write(work);
        execFileSync("psql", ["--no-psqlrc", url, "--command", terminate]);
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
