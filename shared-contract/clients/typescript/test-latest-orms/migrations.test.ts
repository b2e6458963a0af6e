/** The migration recipes of docs/guides/nodejs.md, with drizzle-kit and Prisma 8's migration engine. */

import assert from "node:assert/strict";
import { execSync } from "node:child_process";
import { cpSync, readdirSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { createPostgresControlClient } from "@prisma/orm-postgres/control";
import postgres from "@prisma/orm-postgres/runtime";
import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { Outbox } from "../dist/src/countersign.js";
import { prepareDatabase } from "../dist/src/testing.js";
import { CONTRACTS, type Database, emptyDatabase, ROOT, temporaryDirectory } from "../dist/test/database.js";
import { contract } from "./contract.ts";

const GUIDE = readFileSync(join(ROOT, "docs/guides/nodejs.md"), "utf8");
const RELEASE_0_1_2 = join(ROOT, "app-bootstrap/tests/compat/fixtures/f728c0b8.tar.gz");
const OBJECTS = `SELECT oid FROM pg_class WHERE relnamespace = 'countersign'::regnamespace
  UNION ALL SELECT oid FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace ORDER BY 1`;
const EVENTS = "SELECT convert_from(envelope_bytes, 'UTF8')::json #>> '{aggregate,id}' FROM countersign.outbox_event ORDER BY position";
const outbox = new Outbox(CONTRACTS);

/** The guide's first code block in a language under a heading. */
function block(heading: string, language: string): string {
  return new RegExp(`^#+ ${heading}\n[^]*?\`\`\`${language}\n([^]*?)\`\`\``, "m").exec(GUIDE)![1]!;
}

/** Enters a new Drizzle project that has the guide's package.json and an empty database. */
async function project(t: TestContext): Promise<Database & { run: (command: string) => string }> {
  const database = await emptyDatabase();
  t.after(() => process.chdir(import.meta.dirname));
  process.chdir(temporaryDirectory(t));
  t.after(database.drop);
  symlinkSync(join(import.meta.dirname, "node_modules"), "node_modules");
  cpSync(CONTRACTS, "messaging/contracts", { recursive: true });
  writeFileSync("package.json", block("Migrations", "json"));
  writeFileSync("drizzle.config.ts", `export default {
    dialect: "postgresql", schema: "schema.ts", schemaFilter: ["public"], dbCredentials: { url: process.env.DATABASE_URL } };`);
  writeFileSync("schema.ts", `import { integer, pgTable, text } from "drizzle-orm/pg-core";
    export const orders = pgTable("orders", { id: text().primaryKey(), total: integer().notNull() });`);
  const env = { ...process.env, PATH: `node_modules/.bin:${process.env["PATH"]}`, DATABASE_URL: database.url, npm_config_offline: "true" };
  return { ...database, run: (command) => execSync(`set -e\n${command}`, { env, encoding: "utf8", stdio: "pipe" }) };
}

/** Writes an order and its event with Drizzle. With `prepare`, it first prepares the database as a test would. */
async function place(url: string, id: string, { prepare = false } = {}): Promise<void> {
  const db = drizzle(url);
  try {
    if (prepare) {
      await db.transaction((tx) => prepareDatabase(tx, "messaging/contracts"));
    }
    await db.transaction(async (tx) => {
      await tx.execute(sql`INSERT INTO orders VALUES (${id}, 42)`);
      await outbox.append(tx, "shop.order.placed", id, null, { total: 42 }, { version: 2 });
    });
  } finally {
    await db.$client.end();
  }
}

test("one script installs the outbox and Drizzle's tables, and drizzle-kit push keeps the outbox", async (t) => {
  const { url, column, run } = await project(t);
  run("drizzle-kit generate");
  execSync("npm run db:migrate", { env: { ...process.env, DATABASE_URL: url } });
  await place(url, "a", { prepare: true });
  await place(url, "b", { prepare: true });
  assert.deepEqual(await column(EVENTS), ["b"]);

  await column("CREATE TABLE obsolete ()");
  const before = await column(OBJECTS);
  run("drizzle-kit push --force");
  assert.deepEqual(await column("SELECT to_regclass('obsolete')"), [null]);
  assert.deepEqual(await column(OBJECTS), before);
});

test("the same script upgrades an earlier release's outbox and keeps its events", async (t) => {
  const { url, column, run } = await project(t);
  // A first migration creates the roles that the dump refers to.
  run("countersign migrate --database secret://env/DATABASE_URL");
  await column("DROP SCHEMA countersign CASCADE");
  run(`tar -xzOf '${RELEASE_0_1_2}' ./postgres/dump.sql | psql -Xq -v ON_ERROR_STOP=1 "$DATABASE_URL"`);
  const before = await column(EVENTS);
  assert.notDeepEqual(before, []);

  const schema = readFileSync(join(CONTRACTS, "shop.order.placed.v2.schema.json"), "utf8");
  await column(`SELECT countersign.publish_contract('shop.order.placed', 2, 'shop-events', 'order', true, '7 days', 'internal', $json$${schema}$json$)`);

  const canSchedule = "SELECT count(*) > 0 FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'schedule'";
  assert.deepEqual(await column(canSchedule), [false]);
  run("drizzle-kit generate; npm run db:migrate");
  assert.deepEqual(await column(canSchedule), [true]);
  await place(url, "after");
  assert.deepEqual(await column(EVENTS), [...before, "after"]);
});

test("a custom Drizzle migration installs the outbox without the binary at deployment", async (t) => {
  const { url, column, run } = await project(t);
  run("drizzle-kit generate");
  run(block("Migrate without the binary", "sh"));
  assert.equal(readdirSync("drizzle").filter((name) => name.endsWith(".sql")).length, 2);
  run("drizzle-kit migrate");
  await place(url, "a", { prepare: true });
  assert.deepEqual(await column(EVENTS), ["a"]);
});

test("Prisma 8 creates and updates its tables next to the outbox", async (t) => {
  const { url, column, run } = await project(t);
  run("countersign migrate --database secret://env/DATABASE_URL");
  const before = await column(OBJECTS);
  // Prisma's CLI calls this client for `prisma db init` and `prisma db update`.
  const control = createPostgresControlClient({ connection: url });
  const options = { contract, mode: "apply", migrationsDir: "migrations", invocation: { cwd: ".", configPath: undefined, dbGiven: true } } as const;
  const db = postgres({ contract, url });
  try {
    assert.ok((await control.dbInit(options)).ok);
    await column("CREATE TABLE obsolete ()");
    assert.ok((await control.dbUpdate({ ...options, acceptDataLoss: true, answerQuestions: () => Promise.resolve([]) })).ok);
    assert.deepEqual(await column("SELECT to_regclass('obsolete')"), [null]);
    assert.deepEqual(await column(OBJECTS), before);
    await db.transaction(async (tx) => {
      await prepareDatabase(tx, "messaging/contracts");
      await tx.orm.public.Order.create({ id: "a", total: 42 });
      await outbox.append(tx, "shop.order.placed", "a", null, { total: 42 }, { version: 2 });
    });
    assert.deepEqual(await column(EVENTS), ["a"]);
  } finally {
    await Promise.all([control.close(), db.close()]);
  }
});
