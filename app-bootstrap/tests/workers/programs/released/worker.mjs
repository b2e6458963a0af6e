// The worker of the last release's Node.js guide.
import pg from "pg";
import { Inbox } from "./dist/src/countersign.js";

async function record(transaction, event) {
  const insert = "INSERT INTO effect (aggregate, sequence, worker) VALUES ($1, $2, $3)";
  await transaction.query(insert, [event.aggregateId, event.sequence, process.env.WORKER]);
}

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL, max: 3 });
const stop = new AbortController();
process.once("SIGTERM", () => stop.abort());
await new Inbox("billing").run(pool, record, { concurrency: 2, signal: stop.signal });
await pool.end();
