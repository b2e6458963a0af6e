/** The worker that app-bootstrap/tests/workers/README.md describes. Its argument is the kind of connection. */

import { once } from "node:events";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { buffer } from "node:stream/consumers";
import { setTimeout } from "node:timers/promises";
import pg from "pg";
import type postgres from "postgres";
import { type Handle, type Handlers, Inbox, Outbox, outsideTransaction, type ReceivedEvent, Reject, RetryLater } from "../src/countersign.js";
import { runGuarded } from "../src/guard.js";
import { runHandlers } from "../src/testing.js";
import { transactionOf } from "../src/transactions.js";

interface Payload {
  sql?: string;
  sleep?: number;
  block?: number;
  cause?: string;
  later?: number;
  until?: number;
  fail_attempts?: number;
  fail?: string;
}

class InnerCause extends Error {}

const { DATABASE_URL: url = "", SUBSCRIPTION = "", CONTRACT = "", CONCURRENCY, POOL, IGNORE_PAYLOADS } = process.env;
const { OUTSIDE_CONTRACT, STOP_SECONDS, CONTRACTS, OTEL, MODE, PORT, SECRET = "", SCHEDULED } = process.env;
const outbox = new Outbox(CONTRACTS ?? import.meta.dirname);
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
  reject: () => new Reject("bounced secret"),
  exit: () => undefined,
  odd: () => Object.assign(Object.create(null) as object, { status: 503 }),
};

/** `tx` is undefined outside a transaction. */
async function handle(tx: Handle | undefined, event: ReceivedEvent, signal?: AbortSignal): Promise<void> {
  const { aggregateId, sequence, attempt, traceparent } = event;
  const transaction = tx && transactionOf(tx);
  await transaction?.query(`INSERT INTO effect (aggregate, sequence) VALUES ('${aggregateId}', ${sequence})`, []);
  console.log(`started ${aggregateId}`);
  console.log(`event ${aggregateId} attempt=${attempt ?? ""} trace=${traceparent ?? ""}`);

  const payload = (IGNORE_PAYLOADS ? {} : event.payload) as Payload;
  const { sql, sleep, block, cause, later = 0, until = 0, fail } = payload;
  if (sql) {
    await transaction?.query(sql, []);
  }
  if (sleep) {
    await setTimeout(sleep * 1000, undefined, { signal }).catch((error: unknown) => {
      console.log(`cancelled ${aggregateId}`);
      throw error;
    });
  }
  if (block) {
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, block * 1000);
  }
  if (cause) {
    await append(tx, CONTRACT, cause, event);
  }

  if (Date.now() / 1000 < until) {
    throw new RetryLater({ seconds: later });
  }
  if (attempt && attempt <= (payload.fail_attempts ?? 0)) {
    throw new Error("an early attempt");
  }
  if (fail === "ours") {
    await append(tx, "no.such.contract", "a", event);
  } else if (fail) {
    throw FAILURES[fail]!();
  }
  console.log(`finished ${aggregateId}`);
}

async function append(tx: Handle | undefined, contract: string, aggregateId: string, causedBy: ReceivedEvent): Promise<void> {
  const body = async (open: Handle): Promise<boolean> => Boolean(await outbox.append(open, contract, aggregateId, {}, { causedBy }));
  await (tx ? body(tx) : runGuarded(database, body));
}

async function printSpans(): Promise<void> {
  const [{ SpanKind }, { NodeTracerProvider }] = [await import("@opentelemetry/api"), await import("@opentelemetry/sdk-trace-node")];
  new NodeTracerProvider({
    spanProcessors: [{
      onStart: () => undefined,
      onEnd(span) {
        const [{ traceId, spanId }, { attributes }] = [span.spanContext(), span];
        const values = [traceId, spanId, span.parentSpanContext?.spanId, attributes["messaging.message.id"], attributes["error.type"]] as string[];
        console.log(`span ${[span.name, SpanKind[span.kind].toLowerCase(), ...values].join("|")}`);
      },
      forceFlush: () => Promise.resolve(),
      shutdown: () => Promise.resolve(),
    }],
  }).register();
}

const stop = new AbortController();
process.once("SIGTERM", () => stop.abort());
await (OTEL && printSpans());

const [database, inbox] = [await DATABASES[process.argv[2]!]!() as Handle, new Inbox(SUBSCRIPTION)];
const handlers: Handlers<Handle> = {
  ...(CONTRACT && { [CONTRACT]: handle }),
  ...(OUTSIDE_CONTRACT && { [OUTSIDE_CONTRACT]: outsideTransaction((event, signal) => handle(undefined, event, signal)) }),
};

if (MODE === "webhook") {
  createServer((request, response) => void buffer(request).then(async (body) => {
    const { status, text } = await inbox.handleWebhook(SECRET, request.headers, body, database, handlers);
    response.writeHead(status, { "content-type": "text/plain" }).end(text);
  })).listen(Number(PORT), "127.0.0.1", () => console.log("listening"));
  await once(stop.signal, "abort");
} else if (MODE === "test") {
  const applied = await runHandlers(database, inbox, handlers, { scheduled: Boolean(SCHEDULED) });
  applied.forEach(({ aggregateId }) => console.log(`applied ${aggregateId}`));
} else {
  const stopSeconds = STOP_SECONDS ? Number(STOP_SECONDS) : undefined;
  await inbox.run(database, handlers, { concurrency: Number(CONCURRENCY), stopSeconds, signal: stop.signal });
}
process.exit(); // closing a pool would wait for its silent connections
