/** On a real PostgreSQL: the golden vectors, and who commits what. */

import assert from "node:assert/strict";
import { mkdtempSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, afterEach, before, test } from "node:test";
import { Client, Pool, type PoolClient } from "pg";
import { Outbox, Refused } from "../src/countersign.js";

const SHARED = join(import.meta.dirname, "../../../..");
process.chdir(SHARED); // where a service has its folder of contracts
const CONTRACTS = "messaging/contracts";
const MIGRATIONS = join(SHARED, "../adapters/outbound/persistence-postgres/migrations");
const URL_OF_SERVER = process.env["COUNTERSIGN_TEST_POSTGRES_URL"]!;
const NAME = `client_typescript_${process.pid}`;

interface Case {
  name: string;
  append: {
    contract: string; aggregate_id: string; payload: string; sequence: number; event_index?: number;
    version?: number; event_id: string; occurred_at: string; correlation_id?: string; causation_id?: string;
    traceparent?: string; tracestate?: string; tenant_id?: string; schema_sha256?: string;
  };
}
const golden = (name: string) => JSON.parse(readFileSync(join(SHARED, "golden", name), "utf8"));
const { destinations, contracts, vectors } = golden("valid.json");
const { refused, refused_by_schema: refusedBySchema } = golden("invalid.json");

const outbox = new Outbox(CONTRACTS);
const admin = new Client(URL_OF_SERVER);
const url = new URL(URL_OF_SERVER);
url.pathname = NAME;
const pool = new Pool({ connectionString: url.href });

before(async () => {
  await admin.connect();
  await admin.query(`CREATE DATABASE ${NAME} TEMPLATE template0 ENCODING 'UTF8'`);
  for (const file of readdirSync(MIGRATIONS).filter((name) => name.endsWith(".sql")).sort()) {
    await pool.query(`BEGIN; ${readFileSync(join(MIGRATIONS, file), "utf8")}; COMMIT`);
  }
  for (const [destination, partitions] of Object.entries(destinations)) {
    await pool.query("SELECT countersign.publish_destination($1, $1, $2, 1000000)", [destination, partitions]);
  }
  for (const one of contracts) {
    await pool.query("SELECT countersign.publish_contract($1, $2, $3, $4, $5, $6, $7, $8)", [
      one.contract, one.version, one.destination, one.aggregate, one.ordering === "aggregate", one.requeue_horizon,
      one.sensitivity, one.schema,
    ]);
  }
  await pool.query("CREATE TABLE orders (id text PRIMARY KEY, total numeric)");
  await pool.query("GRANT ALL ON orders TO countersign_business");
});

afterEach(() => pool.query("DELETE FROM orders; DELETE FROM countersign.outbox_event; DELETE FROM countersign.outbox_waiting"));

after(async () => {
  await pool.end();
  await admin.query(`DROP DATABASE ${NAME}`); // waits for the connections that end
  await admin.end();
});

/** Runs in a transaction that is rolled back. */
async function undone<T>(run: (client: PoolClient) => Promise<T>): Promise<T> {
  const client = await pool.connect();
  try {
    await client.query("BEGIN");
    return await run(client);
  } finally {
    await client.query("ROLLBACK");
    client.release();
  }
}

/** Orders and events. */
async function left(): Promise<number[]> {
  const counts = "SELECT (SELECT count(*) FROM orders)::int, (SELECT count(*) FROM countersign.outbox_event)::int";
  return (await pool.query({ text: counts, rowMode: "array" })).rows[0]!;
}

/** Appends what a vector says. The hash is the client's own affair. */
function append(client: PoolClient, { append: given }: Case): Promise<string> {
  const options = {
    version: given.version, eventIndex: given.event_index, eventId: given.event_id,
    occurredAt: new Date(given.occurred_at), correlationId: given.correlation_id, causationId: given.causation_id,
    traceparent: given.traceparent, tracestate: given.tracestate, tenantId: given.tenant_id,
  };
  return outbox.append(client, given.contract, given.aggregate_id, given.sequence, given.payload, options);
}

test("a valid append makes its bytes", async () => {
  assert.ok(vectors.length > 20);
  for (const vector of vectors) {
    const stored = await undone(async (client) => {
      assert.equal(await append(client, vector), vector.append.event_id, vector.name);
      return client.query(
        `SELECT convert_from(envelope_bytes, 'UTF8') AS envelope, encode(envelope_sha256, 'hex') AS envelope_sha256,
           partition_key_text AS key, lane - first_lane AS partition, vouched FROM countersign.outbox_event
           NATURAL JOIN countersign.outbox_contract NATURAL JOIN countersign.outbox_destination`);
    });
    const { envelope, envelope_sha256, key, partition } = vector;
    assert.deepEqual(stored.rows, [{ envelope, envelope_sha256, key, partition, vouched: true }], vector.name);
  }
});

test("stores the golden trace context", async () => {
  const cases = golden("trace-context.json");
  const [parent] = cases[0].given;
  cases.push(
    { name: "buffers", given: [Buffer.from(parent), Buffer.from("a=1")], stored: [parent, "a=1"] },
    { name: "other types", given: [7, {}], stored: [null, null] });
  for (const { name, given: [traceparent, tracestate], stored } of cases) {
    const event = { contract: "shop.order.placed", aggregateId: "a", payload: { total: 1 } };
    const options = { version: 2, traceparent, tracestate };
    const { rows } = await undone(async (client) => {
      await outbox.append(client, event.contract, event.aggregateId, null, event.payload, options);
      await outbox.appendMany(client, [{ ...event, ...options }]);
      return client.query({ text: "SELECT traceparent, tracestate FROM countersign.outbox_event", rowMode: "array" });
    });
    assert.deepEqual(rows, [stored, stored], name);
  }
});

test("an invalid append is refused by name", async () => {
  const cases = refused.filter((one: Case) => !one.append.schema_sha256);
  assert.ok(cases.length > 70);
  for (const one of cases) {
    // A client looks at the payload first.
    const fields: string[] = one.fields.includes("payload") ? ["payload"] : one.fields;
    await assert.rejects(undone((client) => append(client, one)), (error) => {
      assert.ok(error instanceof Refused, `${one.name}: ${error}`);
      assert.ok(fields.every((field) => error.message.includes(field)), `${one.name}: ${error}`);
      return true;
    });
  }
});

test("what breaks its schema is refused before it is sent", async () => {
  assert.ok(refusedBySchema.length > 10);
  for (const one of refusedBySchema) {
    await assert.rejects(undone((client) => append(client, one)), (error) => {
      assert.ok(error instanceof Refused && error.findings.includes(one.finding), `${one.name}: ${error}`);
      assert.ok(!error.message.includes(one.value), `${one.name}: ${error}`);
      return true;
    });
  }
});

async function place(pool: Pool, id: string): Promise<void> {
  const order = { id, version: "1", total: "42.50" };

  const outbox = new Outbox("messaging/contracts");

  const lines = [{ article: "tea", quantity: 2 }];
  const placed = { id: order.id, customer: "Zoë", total: order.total, lines, created_at: new Date() };
  const client = await pool.connect();
  let stuck: Error | undefined;
  try {
    await client.query("BEGIN");
    await client.query("INSERT INTO orders (id, total) VALUES ($1, $2)", [order.id, order.total]);
    await outbox.append(client, "shop.order.placed", order.id, order.version, placed);
    await client.query("COMMIT");
  } catch (error) {
    await client.query("ROLLBACK").catch((why) => (stuck = why));
    throw error;
  } finally {
    client.release(stuck); // what did not roll back is closed, not used again
  }
}

test("a row and its event commit together", async () => {
  // A service needs no right but to call the function.
  const pool = new Pool({ connectionString: url.href, options: "-c role=countersign_business" });
  await place(pool, "7b0e3c52-6d0f-4a53-9b59-0f6f5b1f6a11");
  await pool.end();
  assert.deepEqual(await left(), [1, 1]);
});

test("what a timeout left open is committed by nobody", async () => {
  const id = "7b0e3c52-6d0f-4a53-9b59-0f6f5b1f6a11";
  const pool = new Pool({ connectionString: url.href, max: 1, query_timeout: 500 });
  await undone(async (other) => {
    await other.query("INSERT INTO orders VALUES ($1)", [id]);
    await assert.rejects(place(pool, id), /timeout/);
  });
  // A new connection has as long as it needs; one that was wrongly kept still has its half second.
  pool.options.query_timeout = undefined;
  await place(pool, "7b0e3c52-6d0f-4a53-9b59-0f6f5b1f6a12");
  await pool.end();
  assert.deepEqual(await left(), [1, 1]);
});

test("a misspelt option commits nothing", async () => {
  const misspelt = { version: 2, tenant: "acme" };
  // Without options it is version 1, which wants more than a total.
  for (const [options, finding] of [[misspelt, /tenant: no such option/], [null, /required/]] as const) {
    await undone(async (client) => {
      await client.query("INSERT INTO orders VALUES ('a')");
      await assert.rejects(outbox.append(client, "shop.order.placed", "a", 1, { total: 1 }, options!), finding);
      assert.equal((await client.query("COMMIT")).command, "ROLLBACK");
    });
  }
});

test("who ignores a refusal commits nothing", async () => {
  const circle: { total: unknown } = { total: 1 };
  circle.total = circle;
  const bad: [string, object | string][] = [
    ["a", { total: "42.50" }], ["a", { total: NaN }], ["a", { total: 1, customer: new Map() }], ["a", circle], ["a", "hunter2"],
    ["a", { total: 1, customer: "\ud83d" }], [" a", { total: 1 }], ["a\0", { total: 1 }], ["\ud83d", { total: 1 }],
    ["a", '{"total":1,"customer":"\ud83d"}'],
  ];
  for (const [id, payload] of bad) {
    await undone(async (client) => {
      await client.query("INSERT INTO orders VALUES ('a')");
      await outbox.append(client, "shop.order.placed", id, 1, payload, { version: 2 }).then(
        () => assert.fail("appended"), (error) => assert.doesNotMatch(error.message, /hunter2/));
      assert.equal((await client.query("COMMIT")).command, "ROLLBACK");
    });
    assert.deepEqual(await left(), [0, 0]);
  }
});

test("the refusal says contract, pointer and rule", async () => {
  const payload = { total: "42.50", "c/o": 1 };
  await assert.rejects(undone((client) => outbox.append(client, "shop.order.placed", "a", 1, payload, { version: 2 })), {
    name: "Refused",
    findings: ["payload/c~1o: additionalProperties", "payload/total: type number"],
    message: "shop.order.placed is refused: payload/c~1o: additionalProperties; payload/total: type number",
  });
});

test("hides names that may be data", async () => {
  for (const name of ["ada@example.org", "DE89370400440532013000", "a\nb", "x".repeat(65)]) {
    const payload = { total: 1, [name]: 1 };
    const refused = undone((client) => outbox.append(client, "shop.order.placed", "a", 1, payload, { version: 2 }));
    await assert.rejects(refused, { findings: ["payload/*: additionalProperties"] });
  }
});

test("a freeze and a repetition are told apart", () => undone(async (client) => {
  const again = () => outbox.append(client, "shop.order.placed", "a", 1n, { total: 1 }, { version: 2 });
  await again();
  await client.query("SAVEPOINT one");
  await assert.rejects(again, { code: "23505" });
  await client.query("ROLLBACK TO one");
  await client.query("UPDATE countersign.outbox_gate SET admission = 'FROZEN'");
  await assert.rejects(again, { code: "CS002" });
}));

test("a lock timeout names its cause", () => undone(async (outer) => {
  const append = (client: PoolClient) =>
    outbox.append(client, "shop.order.placed", "a", null, { total: 1 }, { version: 2 });
  await append(outer);

  await undone(async (inner) => {
    await inner.query("SET LOCAL lock_timeout = '50ms'");
    const expected = { code: "55P03", message: /has appended an event for this aggregate/, hint: /REQUIRES_NEW/ };
    await assert.rejects(append(inner), expected);
  });
}));

test("a connection without a transaction is refused, and a pool is no connection", async () => {
  await undone(async (client) => {
    await client.query("COMMIT");
    await assert.rejects(outbox.append(client, "shop.order.placed", "a", 1, { total: 1 }, { version: 2 }), /BEGIN/);
  });
  // @ts-expect-error each statement of a pool may take another connection
  await assert.rejects(outbox.append(pool, "shop.order.placed", "a", 1, { total: "1" }, { version: 2 }));
});

test("a schema is read as it was published, or refused at the start", async () => {
  const folder = mkdtempSync(join(tmpdir(), "contracts-"));
  const file = "shop.order.placed.v2.schema.json";
  writeFileSync(join(folder, file), readFileSync(join(CONTRACTS, file), "utf8").replaceAll("\n", "\r\n"));
  await undone((client) => new Outbox(folder).append(client, "shop.order.placed", "a", null, { total: 1 }, { version: 2 }));
  writeFileSync(join(folder, file), '{"properties":{"a":{"type":"string","format":"date_time"}}}');
  assert.throws(() => new Outbox(folder), /placed\.v2\.schema\.json.*date_time/);
});

test("a price is a multiple of a cent", async () => {
  const folder = mkdtempSync(join(tmpdir(), "contracts-"));
  writeFileSync(join(folder, "price.v1.schema.json"), '{"x-owner":"shop","properties":{"total":{"type":"number","multipleOf":0.01},"code":{"pattern":"^a\\\\-b$"}}}');
  const append = (total: number) => undone((client) => new Outbox(folder).append(client, "price", "a", 1, { total }));
  await assert.rejects(append(0.07), { findings: ["contract: not published in this database"] });
  for (const total of [0.071, 0.1 + 0.2]) {
    await assert.rejects(append(total), { findings: ["payload/total: multipleOf 0.01"] });
  }
});
