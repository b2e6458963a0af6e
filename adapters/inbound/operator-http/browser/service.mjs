// A relay of the test's own, with a few events in trouble, and its console.
import { execFile, execFileSync, spawn, spawnSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { closeSync, mkdirSync, mkdtempSync, openSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { json } from "node:stream/consumers";
import { promisify } from "node:util";
import { eventually } from "./browser.mjs";

export { eventually };

const server = process.env.COUNTERSIGN_TEST_POSTGRES_URL;
const name = `console_${process.pid}`;
const url = server.replace(/\/[^/]*$/, `/${name}`);
const folder = mkdtempSync(join(tmpdir(), "console-"));
const sql = (where, text) => execFileSync("psql", ["-qAt", "-v", "ON_ERROR_STOP=1", where, "-c", text], { encoding: "utf8" }).trim();

/** Runs a command of the product. */
export const run = (...words) =>
  execFileSync("countersign", words, { cwd: folder, env: { ...process.env, DATABASE_URL: url }, encoding: "utf8" });

/** The profile's path. */
export const profilePath = join(folder, "countersign.toml");

/** Runs a shell command as an operator would paste it: in a directory whose own profile is of no use. */
export function paste(command, variables = {}) {
  const elsewhere = join(folder, "elsewhere");
  mkdirSync(elsewhere, { recursive: true });
  writeFileSync(join(elsewhere, "countersign.toml"), "this is another deployment's profile");
  const env = { ...process.env, DATABASE_URL: url, ...variables };
  const { status, stdout, stderr } = spawnSync("sh", ["-c", command], { cwd: elsewhere, env, encoding: "utf8" });
  return { status, output: stdout + stderr };
}

/** Appends an event with an invalid payload under a given id. */
export const appendInvalid = (order, id) =>
  sql(url, `SELECT countersign.append('shop.order.placed', $id$${order}$id$, '{"total": 1}', event_id => '${id}')`);

/** Runs Kafka's topic tool. */
export const topics = (...words) =>
  promisify(execFile)("java", [
    "-Xmx128m", "-XX:TieredStopAtLevel=1", "-cp", process.env.COUNTERSIGN_TEST_KAFKA_CLASSPATH, "org.apache.kafka.tools.TopicCommand",
    "--bootstrap-server", process.env.COUNTERSIGN_TEST_KAFKA_BOOTSTRAP, ...words,
  ]);

/** Appends an order's event and returns its id. */
export const appendPayload = (order, payload) =>
  sql(url, `SELECT countersign.append('shop.order.placed', '${order}', '${JSON.stringify(payload)}')`);

/** Appends an order's event, with a valid or an invalid payload. */
export const append = (order, good = true) => appendPayload(order, { customer: "Ada", total: good ? "1" : 1, lines: [] });

/** Appends an event with an invalid payload to a tenant's order. */
export const appendInvalidFor = (tenant, order) =>
  sql(url, `SELECT countersign.append('shop.order.placed', '${order}', '{}', tenant_id => '${tenant}')`);

/** Schedules events of an order for the year 2100. */
export const schedule = (order, count) =>
  sql(url, `SELECT countersign.schedule('2100-01-01 00:00Z', 'shop.order.placed', '${order}', '{}') FROM generate_series(1, ${count})`);

/** Schedules an order's event for the year 2100 under a key, and returns its id. */
export const scheduleByKey = (key, order) =>
  sql(url, `SELECT countersign.schedule_by_key('${key}', '2100-01-01 00:00Z', 'shop.order.placed', '${order}',
                                               '{"customer": "Ada", "total": "1", "lines": []}')`);

/** Records an event as a consumer that only calls `receive` does. */
export const recordReceipt = (consumer, event) => sql(url, `DO $$ BEGIN PERFORM countersign.receive('${consumer}', '${event}', ''); END $$`);

/** The database's name. */
export const database = name;

/** The relay's log so far. */
export const logged = () => readFileSync(join(folder, "log"), "utf8");

/** Appends one event for each of the aggregates `PREFIX1` to `PREFIXCOUNT`. */
export function appendMany(count, good = true, prefix = "order-") {
  const payload = JSON.stringify({ customer: "Ada", total: good ? "1" : 1, lines: [] });
  sql(url, `SELECT countersign.append('shop.order.placed', '${prefix}' || n, '${payload}') FROM generate_series(1, ${count}) n`);
}

/** Makes everything that is stored a minute older, and appends so many good events of orders of their own. */
export function minute(events) {
  for (const [table, column] of [["event", "created_at"], ["window", "written_at"], ["delivery", "written_at"]]) {
    sql(url, `UPDATE countersign.outbox_${table} SET ${column} = ${column} - interval '1 minute'`);
  }
  const payload = JSON.stringify({ customer: "Ada", total: "1", lines: [] });
  sql(url, `SELECT countersign.append('shop.order.placed', 'order-' || gen_random_uuid(), '${payload}')
              FROM generate_series(1, ${events})`);
}

/** Moves these events' appends back by a PostgreSQL interval. */
export const age = (events, interval) =>
  sql(url, `UPDATE countersign.outbox_event SET created_at = created_at - interval '${interval}' WHERE event_id = ANY ('{${events}}')`);

/**
 * Moves the first failure of every record in backoff back by a PostgreSQL interval.
 *
 * @param {string} interval
 */
export const ageFailures = (interval) =>
  sql(url, `UPDATE countersign.inbox_hold SET failures = jsonb_set(failures, '{0,at}', to_jsonb(now() - interval '${interval}')) WHERE retry_at IS NOT NULL`);

/** Replaces the saved delivery counts of `billing` with another process's: `[applied, failed]` for each minute, newest first. */
export const replaceCounts = (minutes) =>
  sql(url, `DELETE FROM countersign.inbox_delivery_count;
            INSERT INTO countersign.inbox_delivery_count
            VALUES ${minutes.map((counts, age) => `('billing', 1, ${age}, now() - interval '${age} minutes', ${counts})`)}`);

/** Makes the relay's writes of delivery counts fail, or succeed again. Returns how many have failed, because a sequence is not rolled back. */
export const rejectCounts = (rejects) =>
  Number(sql(url, `SET client_min_messages = warning; CREATE SEQUENCE IF NOT EXISTS public.rejected MINVALUE 0;
                   ALTER TABLE countersign.inbox_delivery_count DROP CONSTRAINT IF EXISTS rejects
                       ${rejects ? ", ADD CONSTRAINT rejects CHECK (member = 1 OR nextval('public.rejected') < 0) NOT VALID" : ""};
                   SELECT last_value + is_called::integer FROM public.rejected`));

/** Publishes version 2 of the order contract, whose total is a number. */
export function publishNumericTotals() {
  const schema = JSON.parse(readFileSync(join(folder, "messaging/contracts/shop.order.placed.v1.schema.json"), "utf8"));
  schema.properties.total = { type: "integer" };
  writeFileSync(join(folder, "v2.json"), JSON.stringify(schema));
  run("contracts", "add", "--schema", "v2.json", "--name", "shop.order.placed", "--version", "2");
  run("contracts", "lock");
  run("contracts", "publish");
}

/** Appends an event of another contract, which `billing` does not subscribe to. */
export function appendOtherContract(order) {
  writeFileSync(join(folder, "noted.json"), JSON.stringify({ type: "object" }));
  run("contracts", "add", "--schema", "noted.json", "--name", "shop.order.noted", "--to", "shop-events", "--aggregate", "order");
  run("contracts", "lock");
  run("contracts", "publish");
  return sql(url, `SELECT countersign.append('shop.order.noted', '${order}', '{}')`);
}

/** Removes an event from the outbox, which leaves its record like one from another service. */
export const forget = (event) => sql(url, `DELETE FROM countersign.outbox_event WHERE event_id = '${event}'`);

/** Whether nothing waits to be sent. */
export const allSent = () => sql(url, "SELECT NOT EXISTS (SELECT FROM countersign.outbox_waiting)") === "t";

/** Starts a webhook receiver on loopback that answers `status`, or `status(envelope)`, and `body` to the events for which `rejects(envelope)` holds. */
export async function receive(rejects, status = 422, body = "private response") {
  const receiver = createServer(async (request, response) => {
    const envelope = await json(request);
    if (rejects(envelope)) response.statusCode = typeof status === "function" ? status(envelope) : status;
    response.end(body);
  });
  await once(receiver.listen(0, "127.0.0.1"), "listening");
  return { url: `http://127.0.0.1:${receiver.address().port}/`, stop: () => receiver.close().closeAllConnections() };
}

/**
 * Starts a relay. If `webhook` is a URL, it has a subscription `billing` with the further `settings`. Returns the sign-in link
 * and a function that stops it. `environment` is the deployment's name.
 */
export async function start({ topic = "shop.events", webhook, settings = "", environment } = {}) {
  sql(server, `CREATE DATABASE ${name}`);
  run("init", ".");
  const profile = join(folder, "countersign.toml");
  let text = readFileSync(profile, "utf8")
    .replace("localhost:9092", process.env.COUNTERSIGN_TEST_KAFKA_BOOTSTRAP)
    .replace('"shop.events"', `"${topic}"`)
    .replace("[kafka]", `[operators]\nlisten = "127.0.0.1:0"\n${environment ? `environment-name = "${environment}"` : ""}\n[kafka]`);
  if (webhook) {
    const secret = join(folder, "secret");
    writeFileSync(secret, randomBytes(32).toString("base64"), { mode: 0o600 });
    text += `
[subscriptions.billing]
destination = "shop-events"
contracts = ["shop.order.placed"]
url = "${webhook}"
secret = "secret://file${secret}"
${settings}
`;
  }
  writeFileSync(profile, text);
  run("migrate");
  run("contracts", "publish");
  const log = join(folder, "log");
  const output = openSync(log, "w");
  const env = { ...process.env, DATABASE_URL: url, COUNTERSIGN_TEST_MAX_INTERVAL_MS: "2000" };
  const relay = spawn("countersign", ["serve"], { cwd: folder, env, stdio: ["ignore", "ignore", output] });
  closeSync(output);
  const stop = async () => {
    const ended = new Promise((resolve) => relay.once("exit", resolve));
    if (relay.exitCode === null && relay.kill("SIGKILL")) await ended;
    sql(server, `DROP DATABASE ${name} WITH (FORCE)`);
    rmSync(folder, { recursive: true });
  };
  try {
    const link = await eventually("it prints a link", () => {
      if (relay.exitCode !== null) throw new Error(readFileSync(log, "utf8"));
      return /http:\S+sign-in\S+/.exec(readFileSync(log, "utf8"))?.[0];
    });
    return { link, stop };
  } catch (error) {
    await stop();
    throw error;
  }
}
