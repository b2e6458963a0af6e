/** The worker that app-bootstrap/tests/workers/README.md describes. Its argument is the kind of connection. */

import { createRequire } from "node:module";
import { setTimeout } from "node:timers/promises";
import pg from "pg";
import type postgres from "postgres";
import { type Handle, Inbox, type ReceivedEvent } from "../src/countersign.js";
import { transactionOf } from "../src/transactions.js";

interface Payload {
  sql?: string;
  sleep?: number;
  block?: number;
  fail?: string;
}

class InnerCause extends Error {}

const { DATABASE_URL: url = "", SUBSCRIPTION = "", CONTRACT = "", CONCURRENCY, POOL, IGNORE_PAYLOADS } = process.env;
const max = Number(POOL);
const pgPool = (): pg.Pool => new pg.Pool({ connectionString: url, max });
const postgresJs3 = (): postgres.Sql => (createRequire(import.meta.url)("postgres-3") as typeof postgres)(url, { max });

/** Each imports only its own framework, so that the worker starts quickly. */
const DATABASES: Record<string, () => object | Promise<object>> = {
  "pg": pgPool,
  "postgres.js": async () => (await import("postgres")).default(url, { max }),
  "postgres.js-3": postgresJs3,
  "drizzle-pg": async () => (await import("drizzle-orm/node-postgres")).drizzle(pgPool()),
  "drizzle-postgres.js": async () => (await import("drizzle-orm/postgres-js")).drizzle(postgresJs3()),
  "knex": async () => (await import("knex")).default({ client: "pg", connection: url, pool: { min: 0, max } }),
  "typeorm": async () => new (await import("typeorm")).DataSource({ type: "postgres", url, poolSize: max }).initialize(),
  "sequelize": async () => new (await import("sequelize")).Sequelize(url, { logging: false, pool: { max } }),

  async "prisma"() {
    const [{ PrismaPg }, { PrismaClient }] = [await import("@prisma/adapter-pg"), await import("./generated/client.js")];
    return new PrismaClient({ adapter: new PrismaPg({ connectionString: url, max }), transactionOptions: { timeout: 900_000 } });
  },

  async "kysely"() {
    const { Kysely, PostgresDialect } = await import("kysely");
    const pool = pgPool().on("error", () => undefined).on("connect", (client) => client.on("error", () => undefined));
    return new Kysely({ dialect: new PostgresDialect({ pool }) });
  },

  async "mikro-orm"() {
    const { MikroORM } = await import("@mikro-orm/postgresql");
    return MikroORM.initSync({ clientUrl: url, pool: { min: 0, max }, discovery: { warnWhenNoEntities: false } }).em;
  },
};

const FAILURES: Record<string, () => unknown> = {
  crash: () => process.kill(process.pid, "SIGKILL"),
  wrapped: () => new Error("outer secret", { cause: new InnerCause("inner secret") }),
  cyclic() {
    const error = new AggregateError([]);
    return Object.assign(error, { cause: error, errors: [error] });
  },
  unprintable() {
    const { proxy, revoke } = Proxy.revocable(new Error(), {});
    revoke();
    return proxy;
  },
  exit: () => undefined,
  odd: () => Object.assign(Object.create(null) as object, { status: 503 }),
};

async function handle(tx: Handle, event: ReceivedEvent): Promise<void> {
  const transaction = transactionOf(tx);
  await transaction.query(`INSERT INTO effect (aggregate, sequence) VALUES ('${event.aggregateId}', ${event.sequence})`, []);
  console.log(`started ${event.aggregateId}`);

  const { sql, sleep, block, fail } = (IGNORE_PAYLOADS ? {} : event.payload) as Payload;
  if (sql) {
    await transaction.query(sql, []);
  }
  if (sleep) {
    await setTimeout(sleep * 1000);
  }
  if (block) {
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, block * 1000);
  }
  if (fail) {
    throw FAILURES[fail]!();
  }
}

const stop = new AbortController();
process.once("SIGTERM", () => stop.abort());
const database = await DATABASES[process.argv[2]!]!() as Handle;
await new Inbox(SUBSCRIPTION).run(database, { [CONTRACT]: handle }, { concurrency: Number(CONCURRENCY), signal: stop.signal });
process.exit(); // closing a pool would wait for its silent connections
