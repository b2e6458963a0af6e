/** The case that every ORM's model hook must pass. */

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { append, column } from "./cases.js";
import { waitUntil } from "./database.js";

/** Sets the total of order "a" through the ORM, whose model hook calls `hook` with its transaction. */
type Update = (total: number, hook: (handle: unknown) => Promise<void>) => Promise<unknown>;

/** An event that a hook appends commits with its row, and two writers' events are in the order of their commits. */
export async function testModelHook(update: Update): Promise<void> {
  await column("INSERT INTO orders VALUES ('a', 0)");
  const blocked = "SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'";
  // MikroORM follows the async context, which must not be the first writer's.
  const startSecond = AsyncLocalStorage.bind(() => update(2, async (handle) => void (await append(handle, "a", 2))));
  let second: Promise<unknown> | undefined;
  await update(1, async (handle) => {
    await append(handle, "a", 1);
    let finished = false;
    second = startSecond().finally(() => (finished = true));
    await waitUntil(async () => finished || (await column(blocked)).length > 0);
  });
  await second;
  await assert.rejects(update(3, (handle) => append(handle, "a", 3).then(() => assert.fail("declined"))), /declined/);
  const totals = "SELECT convert_from(envelope_bytes, 'UTF8')::json #> '{payload,total}' FROM countersign.outbox_event ORDER BY position";
  assert.deepEqual([await column(totals), await column("SELECT total FROM orders")], [[1, 2], [2]]);
}
