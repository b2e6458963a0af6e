/** Databases and paths that the tests share. */

import { randomBytes } from "node:crypto";
import { mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { TestContext } from "node:test";
import { setTimeout } from "node:timers/promises";
import { Client } from "pg";

export const CLIENT = join(import.meta.dirname, "../..");
export const ROOT = join(CLIENT, "../../..");
export const CONTRACTS = join(ROOT, "shared-contract/messaging/contracts");

export interface Database {
  url: string;
  /** Returns the first column. */
  column: (text: string) => Promise<unknown[]>;
  drop: () => Promise<void>;
}

export async function emptyDatabase(): Promise<Database> {
  const url = new URL(process.env["COUNTERSIGN_TEST_POSTGRES_URL"]!);
  const name = `client_typescript_${randomBytes(8).toString("hex")}`;
  const admin = new Client(url.href);
  await admin.connect();
  await admin.query(`CREATE DATABASE ${name} TEMPLATE template0 ENCODING 'UTF8'`);
  url.pathname = name;
  const client = new Client(url.href);
  await client.connect();
  return {
    url: url.href,
    column: async (text) => [await client.query<unknown[]>({ text, rowMode: "array" })].flat().at(-1)!.rows.map((row) => row[0]),
    drop: async () => {
      await client.end();
      await admin.query(`DROP DATABASE ${name}`).finally(() => admin.end()); // waits for closing connections
    },
  };
}

/** Has the current schema, the contract shop.order.placed version 2, and a table of orders. */
export async function shopDatabase(): Promise<Database> {
  const database = await emptyDatabase();
  const migrations = join(ROOT, "adapters/outbound/persistence-postgres/migrations");
  for (const file of readdirSync(migrations).filter((name) => name.endsWith(".sql")).sort()) {
    await database.column(`BEGIN; ${readFileSync(join(migrations, file), "utf8")}; COMMIT`);
  }
  const schema = readFileSync(join(CONTRACTS, "shop.order.placed.v2.schema.json"), "utf8");
  await database.column(`
    SELECT countersign.publish_destination('shop-events', 'shop-events', 1, 1000000);
    SELECT countersign.publish_contract('shop.order.placed', 2, 'shop-events', 'order', true, '7 days', 'internal', $json$${schema}$json$);
    -- No serve renews the offer of a request that a worker has given back.
    ALTER TABLE countersign.inbox_request ALTER expires_at SET DEFAULT now() + interval '1 hour';
    CREATE TABLE orders (id text PRIMARY KEY, total integer NOT NULL)`);
  return database;
}

export function temporaryDirectory(t: TestContext): string {
  const directory = mkdtempSync(join(tmpdir(), "countersign-"));
  t.after(() => rmSync(directory, { recursive: true, force: true }));
  return directory;
}

export async function waitUntil(condition: () => boolean | Promise<boolean>): Promise<void> {
  const deadline = Date.now() + 90_000;
  while (!(await condition())) {
    if (Date.now() > deadline) {
      throw new Error(`timed out waiting for ${condition.toString()}`);
    }
    await setTimeout(20);
  }
}
