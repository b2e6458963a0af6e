/** `handle` under typeorm-transactional, which patches TypeORM for the whole process. */

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { after, afterEach, describe, test } from "node:test";
import { setImmediate } from "node:timers/promises";
import type { DataSource } from "typeorm";
import {
  addTransactionalDataSource, initializeTransactionalContext, runInTransaction, runOnTransactionCommit, StorageDriver,
} from "typeorm-transactional";
import { AlreadyInTransaction } from "../src/countersign.js";
import { append, column, committed, drop, inbox, received, reset, url } from "./cases.js";
import { Order, typeOrmDataSource, useTypeOrm } from "./frameworks.js";
import { testHandlers } from "./handlers.js";

initializeTransactionalContext({ storageDriver: StorageDriver.ASYNC_LOCAL_STORAGE });

function managed(address: string, name: string = randomUUID(), patch = true): DataSource {
  return addTransactionalDataSource({ name, dataSource: typeOrmDataSource(address), patch });
}

describe("typeorm-transactional", () => {
  const dataSource = managed(url, "default");
  const framework = useTypeOrm(dataSource);
  afterEach(reset);
  after(() => framework.close().then(drop));

  testHandlers("TypeORM", framework, (address) => useTypeOrm(managed(address)), { url, column });

  test("services and injected repositories commit only with the receipt", async () => {
    const orders = dataSource.getRepository(Order);
    for (const database of [dataSource, dataSource.manager]) {
      let commits = 0;
      async function handler(): Promise<void> {
        await orders.insert({ id: "a", total: 1 });
        await runInTransaction(async () => {
          runOnTransactionCommit(() => (commits += 1));
          await append(dataSource.manager, "a");
        });
      }

      await assert.rejects(inbox.handle(database, received, () => handler().then(() => assert.fail("declined"))), /declined/);
      await committed();

      assert.deepEqual([await inbox.handle(database, received, handler), await inbox.handle(database, received, handler)], [true, false]);
      await committed("a");
      await setImmediate();
      assert.equal(commits, 1);
      await reset();
    }
  });

  test("handle refuses to run inside the library's transaction", async () => {
    await assert.rejects(runInTransaction(() => inbox.handle(dataSource, received, () => undefined)), AlreadyInTransaction);

    assert.deepEqual(await column("TABLE countersign.inbox_receipt"), []);
  });

  test("handle refuses a DataSource whose transactions it cannot join", async (t) => {
    const unpatched = await managed(url, "unpatched", false).initialize();
    const ofAnotherCopy = Object.assign(await typeOrmDataSource(url).initialize(), { "@transactional/data-source": "default" });
    t.after(() => Promise.all([unpatched.destroy(), ofAnotherCopy.destroy()]));

    for (const database of [unpatched, ofAnotherCopy]) {
      await assert.rejects(inbox.handle(database, received, () => undefined), /TypeError: .*call receive/);
    }
  });
});
