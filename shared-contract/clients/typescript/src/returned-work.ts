/**
 * Finishes the work that a handler returns, such as an array of queries.
 *
 * A promise runs once, however often it is awaited. A query builder runs again each time, and does not record that it
 * has run, so the builders of the handler's transaction are observed.
 */

import type { EventEmitter } from "node:events";
import { isDeepStrictEqual, types } from "node:util";
import { nextTurn } from "./fence.js";
import { evaluate, type Handle, has, toBoolean, transactionOf } from "./transactions.js";

const NOT_RUN = "the handler returned a query or a function instead of running it, so nothing was committed:"
  + " execute and await it in the handler";
const HAS_WRITTEN = `EXISTS (SELECT FROM pg_catalog.pg_locks JOIN pg_catalog.pg_class ON oid = relation
  WHERE pid = pg_catalog.pg_backend_pid() AND mode = 'RowExclusiveLock' AND relkind <> 'i' AND relname !~ '^inbox_receipt')`;
/** The methods of Drizzle, TypeORM and MikroORM that lead to a new builder, or run one. */
const BUILDER_METHODS = [
  "insert", "values", "update", "set", "delete", "softDelete", "restore", "select", "from", "with", "prepare", "clone", "execute",
  "refreshMaterializedView", "transaction",
];

type Method = (...values: unknown[]) => unknown;

interface Compiled {
  queryId: object;
  query: object;
}

const observed = new WeakSet<object>();
/** The result of each builder that has been started. */
const started = new WeakMap<object, unknown>();
/** The syntax trees that Kysely has compiled. Builders that derive from each other share a query id. */
const compiled = new WeakMap<object, object[]>();

/** Calls the handler. Work in its result has then run once, or this throws. */
export async function runHandler(handle: Handle, handler: (tx: Handle) => unknown): Promise<void> {
  const tx = observeTransaction(handle);
  const seen = new Set<unknown>([tx]);
  let mayBeUnstarted = false;

  async function finish(value: unknown): Promise<void> {
    if (!isObject(value) || seen.has(value)) {
      return;
    }

    seen.add(value);
    if (isBuilder(value)) {
      const state = await stateOf(value, tx);
      if (state === "unstarted" && !has(value, "then")) {
        throw new TypeError(NOT_RUN);
      }
      const runs = state === "unstarted" || (state === "unknown" && value === result && has(value, "then"));
      mayBeUnstarted ||= state === "unknown" && !runs;
      await (runs ? value : started.get(value));
    } else if (has(value, "then")) {
      await finish(await Promise.resolve(value));
    } else if (has(value, "next") && (Symbol.iterator in value || Symbol.asyncIterator in value)) {
      const iterator = value as unknown as AsyncIterator<unknown>;
      for (let step; !step?.done;) {
        step = await iterator.next();
        await finish(step.value);
      }
    } else if (isDeferred(value)) {
      mayBeUnstarted = true;
    } else {
      await Promise.all(membersOf(value).filter(isObject).map(finish));
    }
  }

  const result = handler(tx);
  await finish(result);
  if (mayBeUnstarted) {
    const transaction = transactionOf(handle);
    await transaction.flush?.();
    if (!toBoolean(await evaluate(transaction, HAS_WRITTEN, []))) {
      throw new TypeError(NOT_RUN);
    }
  }
}

function isObject(value: unknown): value is object {
  return Object(value) === value;
}

function isBuilder(value: object): boolean {
  return (has(value, "toSQL") && has(value, "then"))
    || (has(value, "execute") && ["getSQL", "getQuery", "toOperationNode"].some((method) => has(value, method)));
}

/** A function, an observable, or a plan of Prisma 8 or its builder. None of them shows whether it has run. */
function isDeferred(value: object): boolean {
  return typeof value === "function" || (has(value, "subscribe") && has(value, "pipe")) || has(value, "build")
    || has((value as { ast?: unknown }).ast, "collectParamRefs");
}

/** It reads neither getters nor instances of classes, whose members may be an ORM's lazy relations. */
function membersOf(value: object): unknown[] {
  if (Array.isArray(value) || types.isSet(value) || types.isMap(value)) {
    return [...(value as unknown[]).values()];
  }
  const prototype = Reflect.getPrototypeOf(value);
  return prototype && Reflect.getPrototypeOf(prototype) ? []
    : Object.values(Object.getOwnPropertyDescriptors(value)).map((member): unknown => member.value).filter((member) => typeof member !== "function");
}

async function stateOf(builder: object, tx: Handle): Promise<"started" | "unstarted" | "unknown"> {
  if (has(builder, "toOperationNode") && has(tx, "withPlugin")) {
    await transactionOf(tx).query("SELECT", []); // waits for the statements in flight
    const { queryId, query } = (builder as { compile(tx: Handle): Compiled }).compile(tx);
    const earlier = compiled.get(queryId)?.slice(0, -1);
    return !earlier ? "unknown" : started.has(queryId) && earlier.some((node) => isDeepStrictEqual(node, query)) ? "started" : "unstarted";
  }

  const isKnex = (builder as { client?: { transacting?: boolean } }).client?.transacting;
  if (isKnex) {
    await nextTurn(); // Knex reports a start asynchronously
  }

  // TypeORM's selects run without `execute`.
  return started.has(builder) ? "started" : isKnex || (observed.has(builder) && !has(builder, "getMany")) ? "unstarted" : "unknown";
}

function observeTransaction(tx: Handle): Handle {
  if (has(tx, "withPlugin")) {
    return (tx as unknown as { withPlugin(plugin: object): Handle }).withPlugin({
      transformQuery({ queryId, node }: { queryId: object; node: object }): object {
        compiled.set(queryId, compiled.get(queryId) ?? []).get(queryId)?.push(node);
        return node;
      },
      transformResult({ queryId, result }: { queryId: object; result: unknown }): unknown {
        started.set(queryId, undefined);
        return result;
      },
    });
  }

  const knex = "getTransactionContext" in tx ? tx.getTransactionContext() : tx;
  if (has(knex, "queryBuilder")) {
    (knex as { client: EventEmitter }).client.on("start", (builder: object) => started.set(builder, undefined));
  }

  observe(tx, has(tx, "selectDistinctOn") ? BUILDER_METHODS : ["createQueryBuilder"]);
  return tx;
}

/** Wraps methods of this one instance, and in turn those of the builders that they return. */
function observe(instance: unknown, methods: string[]): void {
  if (!isObject(instance) || types.isPromise(instance) || observed.has(instance)) {
    return;
  }

  observed.add(instance);
  for (const name of methods.filter((method) => has(instance, method))) {
    const original = Reflect.get(instance, name) as Method;
    const value = function (this: unknown, ...values: unknown[]): unknown {
      if (name === "transaction") {
        const body = values[0] as Method;
        values[0] = (savepoint: object): unknown => (observe(savepoint, methods), body(savepoint));
      }
      const result = original.apply(this, values);
      if (name === "execute") {
        started.set(instance, result);
      }
      observe(result, BUILDER_METHODS);
      return result;
    };
    Reflect.defineProperty(instance, name, { value, configurable: true, writable: true });
  }
}
