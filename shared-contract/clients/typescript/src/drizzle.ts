/**
 * Detects a Drizzle transaction that has ended. Drizzle keeps no such state, and the handle's connection may by then
 * run another request's transaction, where an event would commit without its row.
 */

import type { EventEmitter } from "node:events";

type Callback = (tx: object) => unknown;

interface Owner {
  transaction(callback: Callback, ...rest: unknown[]): unknown;
}

/** The parts of Drizzle's transaction object that the client uses. */
export interface DrizzleInternals {
  session: {
    client: { connection?: EventEmitter; getTransactionStatus?(): string | null };
    prepareQuery(query: { sql: string }, ...rest: unknown[]): unknown;
  };
}

const trackedPrototypes = new WeakSet<object>();
const isOpen = new WeakMap<object, boolean>();

/** Throws if the transaction's callback has returned. */
export function requireOpen(tx: DrizzleInternals): void {
  track(Object.getPrototypeOf(tx.session) as Owner);
  track(Object.getPrototypeOf(tx) as Owner);
  if (isOpen.get(tx) === false) {
    throw new Error("this Drizzle transaction has ended; await append and receive inside the db.transaction callback");
  }
  if (!isOpen.has(tx)) {
    watch(tx);
  }
}

/** Wraps `transaction`, so that the state of every later transaction is known. */
function track(prototype: Owner): void {
  if (trackedPrototypes.has(prototype)) {
    return;
  }

  trackedPrototypes.add(prototype);
  const original = Reflect.get(prototype, "transaction");
  prototype.transaction = function (callback, ...rest) {
    const tracked = async (tx: object): Promise<unknown> => {
      isOpen.set(tx, true);
      try {
        return await callback(tx);
      } finally {
        isOpen.set(tx, false);
      }
    };
    return original.call(this, tracked, ...rest);
  };
}

/** For a transaction that began before tracking did: warns if pg's transaction ends, and not through this handle. */
function watch(tx: DrizzleInternals): void {
  const { session } = tx;
  const { connection } = session.client;
  if (!connection || session.client.getTransactionStatus?.() === "I") {
    return;
  }

  isOpen.set(tx, true);
  let endedHere = false;
  const prepareQuery = session.prepareQuery.bind(session);
  session.prepareQuery = (query, ...rest) => {
    endedHere ||= /^(commit|rollback)$/i.test(query.sql);
    return prepareQuery(query, ...rest);
  };

  const onReady = ({ status }: { status: string }): void => {
    if (status !== "I") {
      return;
    }
    connection.off("readyForQuery", onReady);
    isOpen.set(tx, false);
    if (!endedHere) {
      process.emitWarning(
        "append or receive was given a Drizzle transaction that had ended, so it did not run with your writes;"
        + " await it inside the db.transaction callback", { code: "COUNTERSIGN_ENDED_TRANSACTION" });
    }
  };
  connection.on("readyForQuery", onReady);
}
