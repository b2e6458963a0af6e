/** The hints that all the libraries share, in the error's `hint` and in its stack. */

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { fromWebhook, type Handle, Inbox, Outbox, sqlstate } from "../src/countersign.js";
import { ROOT, shopDatabase, temporaryDirectory } from "./database.js";
import { FRAMEWORKS } from "./frameworks.js";

const GOLDEN = JSON.parse(readFileSync(join(ROOT, "shared-contract/golden/hints.json"), "utf8")) as {
  schema: object;
  files: string[];
  events: {
    name: string; prepare: string[]; contract: string; version: number; payload: string; hint: string | null; only_printed?: string;
  }[];
  setup: { name: string; prepare: string[]; sqlstate: string; append: string; receive: string }[];
  bodies: { body: string; hint: string }[];
};

function hasHint(hint: string | null, context: string, state?: string, printed = hint): (error: Error & { hint?: string }) => true {
  return (error) => {
    assert.equal(error.hint, hint ?? undefined, `${context}: ${error.message}`);
    assert.ok(error.stack?.includes(`\nHint: ${printed}`), context);
    assert.equal(sqlstate(error), state, context);
    return true;
  };
}

test("every framework explains a rejected event, and a database that is not set up", async (t) => {
  const database = await shopDatabase();
  t.after(database.drop);

  const directory = temporaryDirectory(t);
  for (const stem of GOLDEN.files) {
    writeFileSync(join(directory, `${stem}.schema.json`), JSON.stringify(GOLDEN.schema));
  }
  const [outbox, inbox] = [new Outbox(directory), new Inbox("billing")];

  for (const [name, connect] of Object.entries(FRAMEWORKS)) {
    const framework = connect(database.url);
    const run = async (prepare: string[], call: (handle: Handle) => Promise<unknown>): Promise<unknown> =>
      framework.transaction(async ({ handle, execute }) => {
        for (const statement of prepare) {
          await execute(statement);
        }
        await call(handle);
      });

    try {
      for (const { prepare, contract, version, payload, hint, ...vector } of GOLDEN.events) {
        const expected = hasHint(hint, `${name}: ${vector.name}`, undefined, vector.only_printed);
        await assert.rejects(run(prepare, (tx) => outbox.append(tx, contract, "a", null, payload, { version })), expected);
        await assert.rejects(run(prepare, (tx) => outbox.appendMany(tx, [{ contract, aggregateId: "a", payload, version }])), expected);
      }

      for (const vector of GOLDEN.setup) {
        const expected = (hint: string): ReturnType<typeof hasHint> => hasHint(hint, `${name}: ${vector.name}`, vector.sqlstate);
        await assert.rejects(run(vector.prepare, (tx) => outbox.append(tx, "shop.order.shipped", "a", 1, {})), expected(vector.append));
        await assert.rejects(run(vector.prepare, (tx) => outbox.checkContracts(tx)), expected(vector.append));
        await assert.rejects(run(vector.prepare, (tx) => inbox.receive(tx, { id: "a", content: Buffer.from("{}") })), expected(vector.receive));
      }
    } finally {
      await framework.close();
    }
  }
});

test("explains a body that is not an envelope", () => {
  for (const { body, hint } of GOLDEN.bodies) {
    assert.throws(() => fromWebhook(body), hasHint(hint, body));
  }
});
