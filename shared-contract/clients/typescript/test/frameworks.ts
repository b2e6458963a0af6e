/** Each framework behind one interface. */

import { createRequire } from "node:module";
import { type EntityManager, EntitySchema, MikroORM, raw } from "@mikro-orm/postgresql";
import { PrismaPg } from "@prisma/adapter-pg";
import { sql as drizzleSql } from "drizzle-orm";
import { drizzle as drizzlePg } from "drizzle-orm/node-postgres";
import { integer, type PgDatabase, type PgQueryResultHKT, pgTable, text } from "drizzle-orm/pg-core";
import { drizzle as drizzlePostgresJs } from "drizzle-orm/postgres-js";
import createKnex, { type Knex } from "knex";
import { CamelCasePlugin, CompiledQuery, Kysely, ParseJSONResultsPlugin, PostgresDialect } from "kysely";
import pg from "pg";
import postgres from "postgres";
import { DataTypes, Sequelize, type Transaction } from "sequelize";
import * as typeorm from "typeorm";
import { type Handle, Inbox, Outbox, type ReceivedEvent } from "../src/countersign.js";
import { CONTRACTS } from "./database.js";
import { type Prisma, PrismaClient } from "./generated/client.js";

export interface Work {
  handle: Handle;
  execute: (statement: string) => PromiseLike<unknown>;
  savepoint: (body: Body) => PromiseLike<unknown>;
  /** A query builder that adds 1 to every order's total. */
  increment?: () => object;
  /** A query builder that reads the orders. */
  select?: () => object;
}
export type Body = (work: Work) => Promise<unknown>;

export interface Framework {
  /** The handle that is not a transaction. */
  pool: unknown;
  transaction: (body: Body) => PromiseLike<unknown>;
  /** `Inbox.handle` on the pool. */
  handle: (event: ReceivedEvent, body: Body) => Promise<boolean>;
  example: () => Promise<void>;
  close: () => Promise<void>;
}

const outbox = new Outbox(CONTRACTS);
const inbox = new Inbox("billing");
const require = createRequire(import.meta.url);
export const oldPg = require("pg-8.16") as typeof pg;
const oldPostgres = require("postgres-3") as typeof postgres;

export const FRAMEWORKS: Record<string, (url: string) => Framework> = {
  "pg": (url) => usePg(new pg.Pool({ connectionString: url })),
  "pg 8.16": (url) => usePg(new oldPg.Pool({ connectionString: url })),
  "postgres.js": (url) => usePostgresJs(postgres(url)),
  "postgres.js 3": (url) => usePostgresJs(oldPostgres(url)),
  "Prisma 7": usePrisma,
  "Drizzle on pg": (url) => {
    const pool = new pg.Pool({ connectionString: url });
    return useDrizzle(drizzlePg(pool), () => pool.end());
  },
  "Drizzle on postgres.js 3": (url) => {
    const sql = oldPostgres(url);
    return useDrizzle(drizzlePostgresJs(sql), () => sql.end({ timeout: 1 }));
  },
  "Knex": useKnex,
  "Kysely": useKysely,
  "TypeORM": (url) => useTypeOrm(typeOrmDataSource(url)),
  "Sequelize": useSequelize,
  "MikroORM 6": useMikroOrm,
};

/** The guide's pool. Kysely neither listens for its client's errors nor exposes the client, so it needs these listeners. */
export function guidePool(connectionString: string): pg.Pool {
  const pool = new pg.Pool({ connectionString, max: 40, connectionTimeoutMillis: 5000 });
  pool.on("error", (error) => console.warn(`lost an idle connection: ${error.message}`));
  pool.on("connect", (client) => client.on("error", () => undefined)); // the next query reports the error
  return pool;
}

/** For handles without savepoints of their own. */
function withSqlSavepoints(handle: Handle, execute: Work["execute"]): Work {
  const savepoint = async (body: Body): Promise<void> => {
    await execute("SAVEPOINT nested");
    await body(work).then(() => execute("RELEASE nested"), async (error: unknown) => {
      await execute("ROLLBACK TO nested");
      throw error;
    });
  };
  const work = { handle, execute, savepoint };
  return work;
}

function usePg(pool: pg.Pool): Framework {
  return {
    pool,
    close: () => pool.end(),
    handle: (event, body) => inbox.handle(pool, event, (client) => body(withSqlSavepoints(client, (statement) => client.query(statement)))),
    async transaction(body) {
      const client = await pool.connect();
      try {
        await client.query("BEGIN");
        await body(withSqlSavepoints(client, (statement) => client.query(statement)));
        await client.query("COMMIT");
      } catch (error) {
        await client.query("ROLLBACK");
        throw error;
      } finally {
        client.release();
      }
    },
    async example() {
      const client = await pool.connect();
      try {
        await client.query("BEGIN");
        await client.query("INSERT INTO orders VALUES ($1, $2)", ["order-1", 42]);
        await outbox.append(client, "shop.order.placed", "order-1", null, { total: 42 }, { version: 2 });
        await client.query("COMMIT");
        client.release();
      } catch (error) {
        client.release(true); // closing the connection rolls back
        throw error;
      }
    },
  };
}

function usePostgresJs(sql: postgres.Sql): Framework {
  const work = (tx: postgres.TransactionSql): Work => ({
    handle: tx,
    execute: (statement) => tx.unsafe(statement),
    savepoint: (body) => tx.savepoint((nested) => body(work(nested))),
  });
  return {
    pool: sql,
    close: () => sql.end({ timeout: 1 }), // after a lost connection, version 3 would wait for ever
    transaction: (body) => sql.begin((tx) => body(work(tx))),
    handle: (event, body) => inbox.handle(sql, event, (tx) => body(work(tx))),
    async example() {
      await sql.begin(async (tx) => {
        await tx`INSERT INTO orders VALUES (${"order-1"}, ${42})`;
        await outbox.append(tx, "shop.order.placed", "order-1", null, { total: 42 }, { version: 2 });
      });
    },
  };
}

function usePrisma(url: string): Framework {
  const prisma = new PrismaClient({
    adapter: new PrismaPg({ connectionString: url }),
    transactionOptions: { maxWait: 90_000, timeout: 90_000 },
  });
  const work = (tx: Prisma.TransactionClient): Work => ({
    handle: tx,
    execute: (statement) => tx.$executeRawUnsafe(statement),
    select: () => tx.order.findMany(),
    increment: () => tx.order.updateMany({ data: { total: { increment: 1 } } }),
    savepoint: (body) => tx.$transaction((nested) => body(work(nested))),
  });
  return {
    pool: prisma,
    close: () => prisma.$disconnect(),
    transaction: (body) => prisma.$transaction((tx) => body(work(tx))),
    handle: (event, body) => inbox.handle(prisma, event, (tx) => body(work(tx))),
    async example() {
      await prisma.$transaction(async (tx) => {
        const order = await tx.order.create({ data: { id: "order-1", total: 42 } });
        await outbox.append(tx, "shop.order.placed", order.id, null, { total: 42 }, { version: 2 });
      });
    },
  };
}

function useDrizzle(db: PgDatabase<PgQueryResultHKT>, close: Framework["close"]): Framework {
  const orders = pgTable("orders", { id: text().primaryKey(), total: integer().notNull() });
  const work = (tx: Parameters<Parameters<typeof db.transaction>[0]>[0]): Work => ({
    handle: tx,
    execute: (statement) => tx.execute(drizzleSql.raw(statement)),
    select: () => tx.selectDistinct().from(orders),
    increment: () => tx.update(orders).set({ total: drizzleSql`total + 1` }).returning(),
    savepoint: (body) => tx.transaction((nested) => body(work(nested))),
  });
  return {
    pool: db,
    close,
    transaction: (body) => db.transaction((tx) => body(work(tx))),
    handle: (event, body) => inbox.handle(db, event, (tx) => body(work(tx))),
    async example() {
      await db.transaction(async (tx) => {
        await tx.insert(orders).values({ id: "order-1", total: 42 });
        await outbox.append(tx, "shop.order.placed", "order-1", null, { total: 42 }, { version: 2 });
      });
    },
  };
}

function useKnex(url: string): Framework {
  const knex = createKnex({ client: "pg", connection: url });
  const work = (trx: Knex.Transaction): Work => ({
    handle: trx,
    execute: (statement) => trx.raw(statement),
    select: () => trx("orders").select(),
    increment: () => trx("orders").increment("total"),
    savepoint: (body) => trx.transaction((nested) => body(work(nested))),
  });
  return {
    pool: knex,
    close: () => knex.destroy(),
    transaction: (body) => knex.transaction((trx) => body(work(trx))),
    handle: (event, body) => inbox.handle(knex, event, (trx) => body(work(trx))),
    async example() {
      await knex.transaction(async (trx) => {
        await trx("orders").insert({ id: "order-1", total: 42 });
        await outbox.append(trx, "shop.order.placed", "order-1", null, { total: 42 }, { version: 2 });
      });
    },
  };
}

function useKysely(url: string): Framework {
  const dialect = new PostgresDialect({ pool: guidePool(url) });
  const db = new Kysely<{ orders: { id: string; total: number } }>({ dialect, plugins: [new CamelCasePlugin(), new ParseJSONResultsPlugin()] });
  const work = (trx: typeof db): Work => ({
    ...withSqlSavepoints(trx, (statement) => trx.executeQuery(CompiledQuery.raw(statement))),
    select: () => trx.selectFrom("orders").selectAll(),
    increment: () => trx.updateTable("orders").set((column) => ({ total: column("total", "+", 1) })),
  });
  return {
    pool: db,
    close: () => db.destroy(),
    transaction: (body) => db.transaction().execute((trx) => body(work(trx))),
    handle: (event, body) => inbox.handle(db, event, (trx) => body(work(trx))),
    async example() {
      await db.transaction().execute(async (trx) => {
        await trx.insertInto("orders").values({ id: "order-1", total: 42 }).execute();
        await outbox.append(trx, "shop.order.placed", "order-1", null, { total: 42 }, { version: 2 });
      });
    },
  };
}

export class Order {
  id = "";
  total = 0;
}

export function typeOrmDataSource(url: string): typeorm.DataSource {
  const columns = { id: { type: "text", primary: true }, total: { type: "integer" } } as const;
  const entities = [new typeorm.EntitySchema<Order>({ name: "Order", target: Order, tableName: "orders", columns })];
  return new typeorm.DataSource({ type: "postgres", url, entities });
}

export function useTypeOrm(dataSource: typeorm.DataSource): Framework {
  const ready = dataSource.initialize();
  const work = (manager: typeorm.EntityManager): Work => ({
    handle: manager,
    execute: (statement) => manager.query(statement),
    select: () => manager.getRepository(Order).createQueryBuilder(),
    increment: () => manager.getRepository(Order).createQueryBuilder().update().set({ total: () => "total + 1" }),
    savepoint: (body) => manager.transaction((nested) => body(work(nested))),
  });
  return {
    pool: dataSource,
    close: () => ready.then(() => dataSource.destroy()),
    transaction: (body) => ready.then(() => dataSource.transaction((manager) => body(work(manager)))),
    handle: (event, body) => ready.then(() => inbox.handle(dataSource, event, (manager) => body(work(manager)))),
    async example() {
      await ready;
      await dataSource.transaction(async (manager) => {
        await manager.insert(Order, { id: "order-1", total: 42 });
        await outbox.append(manager, "shop.order.placed", "order-1", null, { total: 42 }, { version: 2 });
      });
    },
  };
}

function useSequelize(url: string): Framework {
  const sequelize = new Sequelize(url, { logging: false });
  const columns = { id: { type: DataTypes.TEXT, primaryKey: true }, total: DataTypes.INTEGER };
  const Order = sequelize.define("order", columns, { timestamps: false });
  const work = (transaction: Transaction): Work => ({
    handle: transaction,
    execute: (statement) => sequelize.query(statement, { transaction }),
    savepoint: (body) => sequelize.transaction({ transaction }, (nested) => body(work(nested))),
  });
  return {
    pool: sequelize,
    close: () => sequelize.close(),
    transaction: (body) => sequelize.transaction((transaction) => body(work(transaction))),
    handle: (event, body) => inbox.handle(sequelize, event, (transaction) => body(work(transaction))),
    async example() {
      await sequelize.transaction(async (transaction) => {
        await Order.create({ id: "order-1", total: 42 }, { transaction });
        await outbox.append(transaction, "shop.order.placed", "order-1", null, { total: 42 }, { version: 2 });
      });
    },
  };
}

export function mikroOrm(clientUrl: string): MikroORM {
  const properties = { id: { type: "text", primary: true }, total: { type: "integer" } } as const;
  const entities = [new EntitySchema<Order>({ class: Order, tableName: "orders", properties })];
  return MikroORM.initSync({ clientUrl, entities, schemaGenerator: { ignoreSchema: ["countersign"] } });
}

function useMikroOrm(url: string): Framework {
  const orm = mikroOrm(url);
  const work = (em: EntityManager): Work => ({
    handle: em,
    execute: (statement) => em.execute(statement),
    select: () => em.qb(Order).select("*"),
    increment: () => em.qb(Order).update({ total: raw("total + 1") }),
    savepoint: (body) => em.transactional((nested) => body(work(nested))),
  });
  return {
    pool: orm.em.fork(), // orm.em itself follows the caller's transaction
    close: () => orm.close(),
    transaction: (body) => orm.em.fork().transactional((em) => body(work(em))),
    handle: (event, body) => inbox.handle(orm.em, event, (em) => body(work(em))),
    async example() {
      await orm.em.transactional(async (em) => {
        em.create(Order, { id: "order-1", total: 42 });
        await outbox.append(em, "shop.order.placed", "order-1", null, { total: 42 }, { version: 2 });
      });
    },
  };
}
