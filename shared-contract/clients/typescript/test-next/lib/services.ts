/** The services are created on first use and kept in a global, as is usual in Next.js. */

import { Inbox, Outbox } from "countersign";
import { drizzle, type NodePgDatabase } from "drizzle-orm/node-postgres";

interface Services {
  database: NodePgDatabase;
  inbox: Inbox;
  outbox: Outbox;
}

export function services(): Services {
  return ((globalThis as { services?: Services }).services ??= {
    database: drizzle(process.env["DATABASE_URL"]!),
    inbox: new Inbox("billing"),
    outbox: new Outbox("messaging/contracts", { newestVersion: true }),
  });
}

export const db = new Proxy({} as NodePgDatabase, { get: (_, name): unknown => Reflect.get(services().database, name) });
