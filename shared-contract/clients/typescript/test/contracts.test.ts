/** Finding the contracts, checking them at startup, and explaining an undeclared field. */

import assert from "node:assert/strict";
import { cpSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { Outbox } from "../src/countersign.js";
import { RecordingOutbox } from "../src/testing.js";
import { CONTRACTS, shopDatabase, temporaryDirectory } from "./database.js";
import { FRAMEWORKS } from "./frameworks.js";

test("the hint names the version for a new field", async (t) => {
  const directory = temporaryDirectory(t);
  for (const [version, properties] of [{}, {}, { coupon: {} }].entries()) {
    writeFileSync(join(directory, `a.b.v${version + 1}.schema.json`), JSON.stringify({ properties, additionalProperties: false }));
  }

  const outbox = new RecordingOutbox(directory);
  await assert.rejects(outbox.append(null, "a.b", "a", { coupon: 1 }), { hint: /; version 3 accepts the payload/ });
  await assert.rejects(outbox.append(null, "a.b", "a", { note: 1 }, { version: 3 }), { hint: /gained a field, add version 4 with/ });
});

test("finds the contracts in one subdirectory", async (t) => {
  const root = temporaryDirectory(t);
  assert.doesNotThrow(() => new Outbox(root));
  assert.throws(() => new Outbox(join(root, "missing")), { code: "ENOENT", path: join(root, "missing"), message: /outputFileTracingIncludes/ });
  for (const name of ["messaging/contracts", ".git/copy", "node_modules/copy"]) {
    cpSync(CONTRACTS, join(root, name), { recursive: true });
  }
  await new RecordingOutbox(root).append(null, "shop.order.placed", "a", 1, { total: 1 }, { version: 2 });
  cpSync(CONTRACTS, join(root, "other"), { recursive: true });
  assert.throws(() => new Outbox(root), /messaging\/contracts, .*other$/);
});

test("every framework checks the contracts, and explains an undeclared field", async (t) => {
  const database = await shopDatabase();
  t.after(database.drop);
  const [directory, file] = [temporaryDirectory(t), "shop.order.placed.v2.schema.json"];
  cpSync(join(CONTRACTS, file), join(directory, file));
  const [published, ahead] = [new Outbox(directory, { newestVersion: true }), new Outbox(CONTRACTS)];
  const verify = async (handle: object): Promise<void> => {
    await assert.rejects(ahead.checkContracts(handle), { name: "ContractMismatch", message: /\nshop.order.placed.v1: not published/ });
    await published.checkContracts(handle);
  };
  const event = { contract: "shop.order.placed", aggregateId: "a", payload: { total: 1, coupon: "hunter2" } };
  const refused = {
    message: /is refused: payload\/coupon: additionalProperties$/, hint: /^version 2 of shop.order.placed does not declare payload\/coupon; /,
  };
  for (const connect of Object.values(FRAMEWORKS)) {
    const framework = connect(database.url);
    try {
      await framework.transaction(async ({ handle, execute }) => execute("SET LOCAL ROLE countersign_business").then(() => verify(handle)));
      await verify(framework.pool as object);
      await assert.rejects(new Outbox(temporaryDirectory(t)).checkContracts(framework.pool as object), /ContractMismatch: .*\n.*has no contracts/);
      await assert.rejects(async () => framework.transaction(({ handle }) => published.append(handle, event.contract, "a", 1, event.payload)), refused);
      await assert.rejects(async () => framework.transaction(({ handle }) => ahead.appendMany(handle, [{ ...event, version: 2 }])), refused);
    } finally {
      await framework.close();
    }
  }
  const recording = new RecordingOutbox(CONTRACTS);
  await recording.checkContracts(null);
  await assert.rejects(recording.append(null, event.contract, "a", 1, {}), { name: "Refused", hint: undefined });
});
