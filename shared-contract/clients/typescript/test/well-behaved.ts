/** A correct handler leaves the same rows under `handle` as in the framework's own transaction, without Countersign. */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { ReceivedEvent } from "../src/countersign.js";
import type { Database } from "./database.js";
import type { Body, Framework, Work } from "./frameworks.js";

export const INCREMENT = "UPDATE orders SET total = total + 1";
const EVENTS = ["e-1", "e-2", "e-3"].map((id) => ({ id, content: Buffer.from(id) }));

/** Runs a query, whether or not its builder can be awaited. */
export function start(query: object): Promise<unknown> {
  return Promise.resolve("then" in query ? query : (query as { execute(): unknown }).execute());
}

function increment(work: Work): object {
  return work.increment?.() ?? work.execute(INCREMENT);
}

function writesAndReturns(result: (work: Work) => unknown): Body {
  return async (work) => {
    await start(increment(work));
    return result(work);
  };
}

const HANDLERS: Record<string, Body> = {
  "returns its only statement": async ({ execute }) => execute(INCREMENT),
  "returns the queries that it has awaited": async (work) => {
    const queries = [increment(work), increment(work)];
    await Promise.all(queries.map(start));
    return queries;
  },
  "runs one query twice": async (work) => {
    const query = increment(work);
    await start(query);
    await start(query);
  },
  "runs a query again in its last callback": (work) => {
    const query = increment(work);
    return start(query).then<unknown>(() => ("then" in query ? (query as PromiseLike<unknown>).then(() => 1) : start(query)));
  },
  "returns a select that it has not run": writesAndReturns(({ select }) => ({ later: select?.() })),
  "returns a select that it has run": writesAndReturns(async ({ select, execute }) => {
    const query = select?.() ?? execute("SELECT 1");
    return { query, rows: await start(query) };
  }),
  "returns a cache": writesAndReturns(() => new Map().set("a", { at: new Date(), bytes: Buffer.from("a") })),
  "returns a long linked list": writesAndReturns(() => Array.from({ length: 10_000 }).reduce((next) => ({ next }), null)),
  "returns a callback": writesAndReturns(() => [() => assert.fail("called")]),
  "catches an error outside its savepoint": writesAndReturns((work) => assert.rejects(async () => work.savepoint(async ({ execute }) => {
    await execute(INCREMENT);
    await execute("SELECT 1 / 0");
  }))),
};

/** Applies three events with each function, from the same initial rows, and compares the results. */
export async function assertSameRows(
  column: Database["column"], oracle: () => PromiseLike<unknown>, handle: (event: ReceivedEvent) => Promise<boolean>,
): Promise<void> {
  async function rowsAfter(apply: (event: ReceivedEvent) => PromiseLike<unknown>): Promise<unknown[]> {
    await column("DELETE FROM countersign.inbox_receipt; DELETE FROM orders; INSERT INTO orders VALUES ('a', 0)");
    for (const event of EVENTS) {
      await apply(event);
    }
    return column("SELECT orders::text FROM orders ORDER BY id");
  }

  const expected = await rowsAfter(oracle);
  assert.notDeepEqual(expected, ["(a,0)"], "the handler has no effect");

  assert.deepEqual(await rowsAfter(handle), expected);
  assert.deepEqual(await column("SELECT event_id FROM countersign.inbox_receipt ORDER BY 1"), EVENTS.map(({ id }) => id));
}

/** Registers the table for one framework. */
export function testWellBehavedHandlers(framework: Framework, column: Database["column"]): void {
  for (const [title, handler] of Object.entries(HANDLERS)) {
    test(`a well-behaved handler that ${title}`, () =>
      assertSameRows(column, () => framework.transaction(handler), (event) => framework.handle(event, handler)));
  }
}
