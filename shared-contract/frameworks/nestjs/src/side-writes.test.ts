/** A handler's writes through nestjs-cls, outside the inbox's transaction. */

import "reflect-metadata";
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { after, beforeEach, test } from "node:test";
import { ClsPluginTransactional, Propagation, Transactional, type TransactionalAdapter, TransactionHost } from "@nestjs-cls/transactional";
import { TransactionalAdapterTypeOrm } from "@nestjs-cls/transactional-adapter-typeorm";
import { Module } from "@nestjs/common";
import { NestFactory } from "@nestjs/core";
import { TypeOrmModule } from "@nestjs/typeorm";
import { Inbox, sideWrites, WriteOutsideTransaction } from "countersign";
import { ClsModule } from "nestjs-cls";
import pg from "pg";
import { DataSource } from "typeorm";

const INSERT = "INSERT INTO bills VALUES ('bill')";
const STATE = "SELECT event FROM bills UNION ALL SELECT event_id FROM countersign.inbox_receipt ORDER BY 1";

const url = new URL(process.env["COUNTERSIGN_TEST_POSTGRES_URL"]!);
const [admin, name] = [new pg.Pool({ connectionString: url.href }), `frameworks_${randomBytes(8).toString("hex")}`];
await admin.query(`CREATE DATABASE ${name} TEMPLATE template0 ENCODING 'UTF8'`);
url.pathname = name;
execFileSync("countersign", ["migrate", "--only", "receipts", "--database", "secret://env/DATABASE_URL"], { env: { ...process.env, DATABASE_URL: url.href } });

const [pool, adapterPool] = [new pg.Pool({ connectionString: url.href }), new pg.Pool({ connectionString: url.href })];
await pool.query("CREATE TABLE bills (event text)");

/** It stands for the adapters of other libraries than TypeORM. */
const pgAdapter: TransactionalAdapter<pg.Pool, pg.Pool | pg.PoolClient, object> = {
  connection: adapterPool,
  optionsFactory: () => ({
    getFallbackInstance: () => adapterPool,
    wrapWithTransaction: async (_, body, setTx) => {
      const client = await adapterPool.connect();
      try {
        await client.query("BEGIN");
        setTx(client);
        const result: unknown = await body();
        await client.query("COMMIT");
        return result;
      } finally {
        client.release(true);
      }
    },
  }),
};

const plugins = [
  new ClsPluginTransactional({ imports: [TypeOrmModule], adapter: new TransactionalAdapterTypeOrm({ dataSourceToken: DataSource }) }),
  new ClsPluginTransactional({ connectionName: "pg", adapter: pgAdapter }),
];

@Module({ imports: [TypeOrmModule.forRoot({ type: "postgres", url: url.href }), ClsModule.forRoot({ plugins })] })
class AppModule {}

const app = await NestFactory.createApplicationContext(AppModule, { logger: false, abortOnError: false });
const dataSource = app.get(DataSource);
const typeOrmHost = TransactionHost.getInstance<TransactionalAdapterTypeOrm>();
const pgHost = TransactionHost.getInstance<typeof pgAdapter>("pg");

after(async () => {
  await Promise.all([app.close(), pool.end(), adapterPool.end()]);
  await admin.query(`DROP DATABASE ${name}`).finally(() => admin.end());
});
beforeEach(() => pool.query("DELETE FROM bills; DELETE FROM countersign.inbox_receipt"));

class Service {
  @Transactional()
  typeOrm(statement: string): Promise<unknown> {
    return typeOrmHost.tx.query(statement);
  }

  @Transactional(Propagation.RequiresNew)
  separately(statement: string): Promise<unknown> {
    return typeOrmHost.tx.query(statement);
  }

  @Transactional("pg")
  pg(statement: string): Promise<unknown> {
    return pgHost.tx.query(statement);
  }
}

const service = new Service();
const handle = (database: object, handler: () => Promise<unknown>): Promise<boolean> =>
  new Inbox("billing").handle(database, { id: "e-1", content: Buffer.of() }, async () => void await handler());
const state = async (): Promise<string[]> => (await pool.query<{ event: string }>(STATE)).rows.map(({ event }) => event);

const separate: Record<string, [object, (statement: string) => Promise<unknown>]> = {
  "a service of TypeORM, beside a pool": [pool, (statement) => service.typeOrm(statement)],
  "txHost.tx outside a transaction, beside a pool": [pool, (statement) => typeOrmHost.tx.query(statement)],
  "a service of another adapter, beside a pool": [pool, (statement) => service.pg(statement)],
  "the DataSource, as an injected repository uses it": [dataSource, (statement) => dataSource.query(statement)],
  "a new transaction": [dataSource, (statement) => service.separately(statement)],
};
for (const [title, [database, run]] of Object.entries(separate)) {
  void test(`${title}: rejects a write, and accepts a read or a deliberate write`, async () => {
    await assert.rejects(handle(database, () => run(INSERT)), WriteOutsideTransaction);
    assert.deepEqual(await state(), []);

    await handle(database, () => run("SELECT count(*) FROM bills").then(() => sideWrites(() => run(INSERT))));
    assert.deepEqual(await state(), ["bill", "e-1"]);
  });
}

const joined: Record<string, [object, () => Promise<unknown>]> = {
  "TypeORM": [dataSource, () => service.typeOrm(INSERT)],
  "another adapter": [adapterPool, () => service.pg(INSERT)],
};
for (const [title, [database, write]] of Object.entries(joined)) {
  void test(`a service of ${title} joins the inbox's transaction`, async () => {
    await assert.rejects(handle(database, () => write().then(() => assert.fail("declined"))), /declined/);
    await handle(database, write);
    assert.deepEqual(await state(), ["bill", "e-1"]);
  });
}
