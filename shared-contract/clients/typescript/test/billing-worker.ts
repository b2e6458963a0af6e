/** The worker of docs/guides/nodejs.md, as a program. */

import pg from "pg";
import { z } from "zod";
import { EventType, type Handlers, Inbox, on } from "../src/countersign.js";

const OrderPlaced = new EventType("shop.order.placed", z.object({ total: z.string() }));
const handlers: Handlers<pg.PoolClient> = [
  on(OrderPlaced, async (client, event) => {
    await client.query("INSERT INTO bills VALUES ($1, $2)", [event.aggregateId, event.payload.total]);
  }),
];

const pool = new pg.Pool({ connectionString: process.env["DATABASE_URL"], max: 9 });
const stop = new AbortController();
process.once("SIGINT", () => stop.abort()).once("SIGTERM", () => stop.abort());
await new Inbox("billing").run(pool, handlers, { concurrency: 8, signal: stop.signal });
await pool.end();
