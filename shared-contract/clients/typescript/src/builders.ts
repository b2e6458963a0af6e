/**
 * Tells whether a query builder has run.
 *
 * A promise runs once, however often it is awaited. A builder runs again each time, and does not record that it has
 * run, so the builders of the handler's transaction are observed.
 */

import type { EventEmitter } from "node:events";
import { isDeepStrictEqual, types } from "node:util";
import { interceptReturn } from "./async-return.js";
import { nextTurn } from "./fence.js";
import { importOptional } from "./optional.js";
import type { Method } from "./stand-in.js";
import { type Handle, has, transactionOf } from "./transactions.js";

/** The methods of Drizzle, TypeORM and MikroORM that lead to a new builder, or run one. */
const BUILDER_METHODS = [
  "insert", "values", "update", "set", "delete", "softDelete", "restore", "select", "from", "with", "prepare", "clone", "execute",
  "refreshMaterializedView", "transaction",
];
const SELECT = /^[\s(]*(select|with)\b/i;
const WRITE_IN_WITH = /[()]\s*(insert|update|delete|merge)\b/i;

interface Compiled {
  queryId: object;
  query: object;
}

interface KnexClient extends EventEmitter {
  runner(builder: object): unknown;
}

const observed = new WeakSet<object>();
/** The latest start of each builder: its result, its clauses, and how many calls of handlers had begun by then. */
const started = new WeakMap<object, { result: unknown; clauses: unknown[]; handlerCalls: number }>();
let handlerCalls = 0;
/** The syntax trees that Kysely has compiled. Builders that derive from each other share a query id. */
const compiled = new WeakMap<object, object[]>();
/** For each observed copy of Objection, the prototype that defines `execute`. */
const objectionPrototypes = new Set<object>();

/** The builders of one call of a handler. */
export class Builders {
  /** A copy that is found later may already have run this handler's queries. */
  readonly #objectionPrototypes = new Set(objectionPrototypes);
  readonly #earlierCalls = handlerCalls++;

  /** `tx` is the handle for the handler. */
  private constructor(readonly tx: Handle) {}

  static async observe(handle: Handle): Promise<Builders> {
    if (has(handle, "queryBuilder")) {
      await importObjection();
    }
    return new Builders(observeTransaction(handle));
  }

  async stateOf(builder: object): Promise<"started" | "unstarted" | "unknown"> {
    if (has(builder, "toOperationNode") && has(this.tx, "withPlugin")) {
      await transactionOf(this.tx).query("SELECT", []); // waits for the statements in flight
      const { queryId, query } = (builder as { compile(tx: Handle): Compiled }).compile(this.tx);
      const earlier = compiled.get(queryId)?.slice(0, -1);
      if (!earlier) {
        return "unknown";
      }
      return started.has(queryId) && earlier.some((node) => isDeepStrictEqual(node, query)) ? "started" : "unstarted";
    }

    let isObserved = observed.has(builder) && !has(builder, "getMany"); // TypeORM's selects run without `execute`
    if (has(builder, "toKnexQuery") && has(builder, "execute")) {
      isObserved = this.#objectionPrototypes.has(observeObjection(builder));
    } else if ((builder as { client?: { transacting?: boolean } }).client?.transacting) {
      await nextTurn(); // Knex reports a start asynchronously
      isObserved = true;
    }

    const before = started.get(builder)?.clauses;
    if (before) {
      // These builders are mutable, and one that has changed since is another query.
      const now = clausesOf(builder);
      return now.length === before.length && now.every((clause, index) => Object.is(clause, before[index])) ? "started" : "unstarted";
    }
    return isObserved ? "unstarted" : "unknown";
  }

  /** False for a builder that the application reuses, and that has only run before this call of the handler. */
  async startedInThisCall(builder: object): Promise<boolean> {
    const state = await this.stateOf(builder);
    return state === "started" && (started.get(builder)?.handlerCalls ?? 0) > this.#earlierCalls;
  }

  /** The promise of a started builder, if its framework exposes one. */
  resultOf(builder: object): unknown {
    return started.get(builder)?.result;
  }

  /** False also for a builder that does not show its SQL. */
  isSelect(builder: object): boolean {
    type Statement = string | { sql?: string } | undefined;
    const source = builder as { compile?(tx: Handle): Statement; getQuery?(): Statement; toSQL?(): Statement };
    const statement = source.getQuery?.() ?? source.toSQL?.() ?? source.compile?.(this.tx);

    const sql = typeof statement === "string" ? statement : statement?.sql ?? "";
    return SELECT.test(sql) && !WRITE_IN_WITH.test(sql);
  }
}

export function isBuilder(value: object): boolean {
  if (has(value, "then")) {
    return !types.isPromise(value) && (has(value, "toSQL") || has(value, "execute"));
  }
  return has(value, "execute") && ["getSQL", "getQuery", "toOperationNode"].some((method) => has(value, method));
}

export function isObject(value: unknown): value is object {
  return (typeof value === "object" && value !== null) || typeof value === "function";
}

function recordStart(builder: object, result?: unknown): void {
  started.set(builder, { result, clauses: clausesOf(builder), handlerCalls });
  interceptReturn(builder);
}

/** The parts of a builder that its methods add or replace: Knex's, Objection's and Drizzle's. MikroORM rejects such a change. */
function clausesOf(builder: object): unknown[] {
  type Parts = Record<string, object | undefined> | undefined;
  const { _method, _statements, _sequence, _single, _operations, config } = builder as Record<string, Parts>;
  const lists = [_statements, _sequence, _single, _single?.["update"], _single?.["counter"], _operations, config];
  return [_method, ...lists.flatMap((list): unknown[] => Object.values(list ?? {}))];
}

/** Objection's builders come from its models and not from the transaction, so only their class can be observed. */
async function importObjection(): Promise<void> {
  // A bundled copy is observed once a handler returns one of its builders.
  const objection = await importOptional<{ QueryBuilder?: { prototype: object } }>("objection");
  if (objection?.QueryBuilder) {
    observeObjection(objection.QueryBuilder.prototype);
  }
}

/** Wraps `execute` in the builder's base class, and returns that class's prototype. */
function observeObjection(builder: object): object {
  const parent = Reflect.getPrototypeOf(builder);
  if (parent && has(parent, "execute")) {
    return observeObjection(parent);
  }

  if (!objectionPrototypes.has(builder)) {
    objectionPrototypes.add(builder);
    const execute = Reflect.get(builder, "execute") as Method;
    Reflect.set(builder, "execute", function (this: object, ...values: unknown[]): unknown {
      const result = execute.apply(this, values);
      recordStart(this, result);
      return result;
    });
  }
  return builder;
}

function observeTransaction(tx: Handle): Handle {
  if (has(tx, "withPlugin")) {
    return (tx as unknown as { withPlugin(plugin: object): Handle }).withPlugin({
      transformQuery({ queryId, node }: { queryId: object; node: object }): object {
        compiled.set(queryId, compiled.get(queryId) ?? []).get(queryId)?.push(node);
        return node;
      },
      transformResult({ queryId, result }: { queryId: object; result: unknown }): unknown {
        recordStart(queryId);
        return result;
      },
    });
  }

  const knex = "getTransactionContext" in tx ? tx.getTransactionContext() : tx;
  if (has(knex, "queryBuilder")) {
    observeKnex((knex as { client: KnexClient }).client);
  }

  observe(tx, has(tx, "selectDistinctOn") ? BUILDER_METHODS : ["createQueryBuilder"]);
  return tx;
}

/** The client belongs to one transaction. */
function observeKnex(client: KnexClient): void {
  // Knex compiles the builder after this event, which can change its clauses.
  client.on("start", (builder: object) => void Promise.resolve().then(() => recordStart(builder)));

  // A handler can return its builder before that event.
  const runner = client.runner.bind(client);
  client.runner = (builder) => (interceptReturn(builder), runner(builder));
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
        recordStart(instance, result);
      }
      observe(result, BUILDER_METHODS);
      return result;
    };
    Reflect.defineProperty(instance, name, { value, configurable: true, writable: true });
  }
}
