/** The guide's example for a value that the application decodes itself. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";
import postgres from "postgres";
import { Inbox } from "../src/countersign.js";
import { emptyDatabase } from "./database.js";

test("the inbox deduplicates a binary value", async (t) => {
  const { url, column, drop } = await emptyDatabase();
  execFileSync("countersign", ["migrate", "--database", "secret://env/URL"], { env: { ...process.env, URL: url } });
  const [sql, inbox, topic] = [postgres(url), new Inbox("billing"), "orders"];
  t.after(() => sql.end().finally(drop));
  await sql`CREATE TABLE bills (id text)`;
  const deserializer = { deserialize: (_topic: string, value: Buffer) => Promise.resolve({ id: value.toString("hex", 5) }) };
  const record = { value: Buffer.from("0000000001ff", "hex") };
  for (const message of [record, record]) {
    const order = await deserializer.deserialize(topic, message.value);
    await inbox.handle(sql, { id: order.id, content: message.value }, async (tx) => {
      await tx`INSERT INTO bills VALUES (${order.id})`;
    });
  }
  assert.deepEqual(await column("TABLE bills"), ["ff"]);
});
