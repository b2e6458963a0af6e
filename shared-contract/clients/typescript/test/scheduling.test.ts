/** Scheduled events on every framework. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { after, test } from "node:test";
import { type Handle, Outbox, sqlstate } from "../src/countersign.js";
import { prepareDatabase, RecordingOutbox } from "../src/testing.js";
import { CONTRACTS, emptyDatabase } from "./database.js";
import { FRAMEWORKS } from "./frameworks.js";

const DUE = new Date("2100-01-01T09:00:00+02:00");
const EVENT = ["shop.order.placed", "a", { total: 1 }, { version: 2, eventId: "e-1", tenantId: "acme" }] as const;

const { url, column, drop } = await emptyDatabase();
execFileSync("countersign", ["migrate", "--database", "secret://env/URL"], { env: { ...process.env, URL: url } });
after(drop);

async function assertCancelsOnce(outbox: Outbox, handle: Handle): Promise<void> {
  assert.equal(await outbox.cancelScheduled(handle, "e-1", { tenantId: "system" }), false);
  assert.equal(await outbox.cancelScheduled(handle, "e-1", { tenantId: "acme" }), true);
  assert.equal(await outbox.cancelScheduled(handle, "e-1", { tenantId: "acme" }), false);
}

for (const [name, connect] of Object.entries(FRAMEWORKS)) {
  test(`${name}: schedules and cancels`, async (t) => {
    const [framework, outbox] = [connect(url), new Outbox(CONTRACTS)];
    t.after(framework.close);
    const schedule = async (due: Date): Promise<unknown> => framework.transaction(async ({ handle }) => {
      assert.equal(await outbox.schedule(handle, due, ...EVENT), "e-1");
    });
    await framework.transaction(({ handle }) => prepareDatabase(handle, CONTRACTS));
    await schedule(DUE);
    assert.deepEqual(await column("SELECT due_at FROM countersign.outbox_scheduled"), [DUE]);
    await framework.transaction(({ handle }) => assertCancelsOnce(outbox, handle));
    for (const invalid of ["2100-01-01 09:00" as never, new Date(NaN), new Date(1e15)]) {
      await assert.rejects(schedule(invalid), /deliver_at/);
    }
    assert.deepEqual(await column("SELECT due_at FROM countersign.outbox_scheduled"), []);
  });
}

test("a RecordingOutbox keeps a scheduled event until it is cancelled", async () => {
  const outbox = new RecordingOutbox(CONTRACTS);
  await outbox.schedule(null, DUE, ...EVENT);
  assert.deepEqual(outbox.events.map(({ deliverAt, payload }) => [deliverAt, payload]), [[DUE, { total: 1 }]]);
  await assertCancelsOnce(outbox, null as never);
  assert.deepEqual(outbox.events, []);
});

/** Returns the id of the one event that it leaves pending. */
async function replaceAndCancel(outbox: Outbox, handle: Handle): Promise<string> {
  const schedule = (due: Date, options: object = {}): Promise<string> =>
    outbox.scheduleByKey(handle, "k", due, "shop.order.placed", "a", { total: 1 }, { version: 2, ...options });
  await schedule(DUE, { tenantId: "acme" });
  const [replaced, id] = [await schedule(new Date(0)), await schedule(DUE)];
  assert.notEqual(replaced, id);
  assert.equal(await outbox.cancelByKey(handle, "k", { tenantId: "acme" }), true);
  assert.equal(await outbox.cancelByKey(handle, "k", { tenantId: "acme" }), false);
  return id;
}

for (const [name, connect] of Object.entries(FRAMEWORKS)) {
  test(`${name}: replaces and cancels by key`, async (t) => {
    const [framework, outbox] = [connect(url), new Outbox(CONTRACTS)];
    t.after(framework.close);
    let id = "";
    await framework.transaction(async ({ handle }) => {
      await prepareDatabase(handle, CONTRACTS);
      id = await replaceAndCancel(outbox, handle);
    });
    for (const key of ["", "k\0", "k\uD800"]) {
      await assert.rejects(async () => framework.transaction(async ({ handle }) => {
        await outbox.scheduleByKey(handle, key, DUE, "shop.order.placed", "a", { total: 1 }, { version: 2 });
      }), /key: must be/);
    }
    assert.deepEqual(await column("SELECT event_id FROM countersign.outbox_scheduled WHERE due_at = '2100-01-01 07:00Z'"), [id]);
  });
}

test("a RecordingOutbox keeps one event per tenant and key", async () => {
  const outbox = new RecordingOutbox(CONTRACTS);
  const id = await replaceAndCancel(outbox, null as never);
  await assert.rejects(outbox.scheduleByKey(null, "k", DUE, ...EVENT), /event_id: not allowed/);
  assert.deepEqual(outbox.events.map((event) => [event.id, event.key, event.deliverAt, event.payload]), [[id, "k", DUE, { total: 1 }]]);
});

const causedBy = { id: "cause", content: Buffer.from(""), tenantId: "acme" };
const CAUSED = [DUE, "shop.order.placed", "a", { total: 1 }, { version: 2, causedBy }] as const;

for (const name of ["pg", "Knex"]) {
  test(`${name}: a cancel needs the event's tenant or its cause`, async (t) => {
    const [framework, outbox] = [FRAMEWORKS[name]!(url), new Outbox(CONTRACTS)];
    t.after(framework.close);
    await framework.transaction(async ({ handle }) => {
      await prepareDatabase(handle, CONTRACTS);
      await outbox.scheduleByKey(handle, "k", ...CAUSED);
      await outbox.schedule(handle, DUE, ...EVENT);
    });

    for (const [method, target] of [["cancelByKey", "k"], ["cancelScheduled", "e-1"]] as const) {
      const results: boolean[] = [];
      const cancel = async (options?: object): Promise<unknown> =>
        framework.transaction(async ({ handle }) => void results.push(await outbox[method](handle, target, options)));

      await assert.rejects(cancel(), (error) => sqlstate(error) === "CS001" && /without a tenant/.test(String(error)));
      await assert.rejects(cancel({ causedBy: "cause" }), /^TypeError: causedBy/);
      await cancel({ tenantId: "system", causedBy });
      await cancel({ causedBy });
      assert.deepEqual(results, [false, true]);
    }
  });
}

test("a RecordingOutbox's cancel takes a cause, or no tenant", async () => {
  const outbox = new RecordingOutbox(CONTRACTS);
  const ofAcme = await outbox.scheduleByKey(null, "k", ...CAUSED);
  await outbox.scheduleByKey(null, "k", DUE, "shop.order.placed", "a", { total: 1 }, { version: 2 });

  assert.equal(await outbox.cancelByKey(null, "k", { tenantId: "system", causedBy }), true);
  assert.deepEqual(outbox.events.map(({ id }) => id), [ofAcme]);
  assert.equal(await outbox.cancelScheduled(null, ofAcme, { causedBy }), true);
});
