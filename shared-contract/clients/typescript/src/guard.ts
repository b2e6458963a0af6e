/**
 * Owns a handler's transaction: begins it, guards it against the handler, and commits it.
 *
 * The guard is a holdable cursor whose query fails. COMMIT runs that query, so the transaction can commit only after the
 * cursor has been closed, and CLOSE fails in an aborted transaction and in any other transaction.
 */

import { types } from "node:util";
import { sharedSet } from "./copies.js";
import { attempt } from "./failure.js";
import { abortUnfenced, copyWith, Fence, forever } from "./fence.js";
import { AlreadyInTransaction, TransactionAborted, TransactionEnded } from "./handler-errors.js";
import { diagnostics, type Handle, has, type Transaction, transactionOf } from "./transactions.js";

const EARLY_COMMIT = "countersign: a handler must not commit its transaction";
const DECLARE = `DECLARE countersign_guard NO SCROLL CURSOR WITH HOLD FOR SELECT pg_catalog.current_setting('${EARLY_COMMIT}')`;
const READ_COMMITTED = "ISOLATION LEVEL READ COMMITTED";
const CLOSE = "CLOSE countersign_guard";
const IF_GUARDED = " WHERE EXISTS (SELECT FROM pg_catalog.pg_cursors WHERE name = 'countersign_guard')";
/** The errors of postgres.js 4, Knex and Kysely for a statement after their own commit or rollback method. */
const ENDED_IN_FRAMEWORK = /^TRANSACTION_ROLLED_BACK|Transaction query already complete|^Transaction is in an unknown state/;
/** In a simple query, the two times are equal only if that query began the transaction. */
const IS_FIRST = "SELECT 1 WHERE pg_catalog.transaction_timestamp() = pg_catalog.statement_timestamp()";

/** The errors that kept a transaction from beginning. Whatever their SQLSTATE, the event did not cause them. */
export const connectionErrors = sharedSet("connectionErrors");

/** The transaction that a pool or a framework's root object passes to a handler. Inference uses a method's last overload. */
export type TransactionOf<Database> =
  Database extends { $transaction(body: (tx: infer Tx) => never): unknown } ? Tx // Prisma 7
  : Database extends { transactional: unknown } ? Database // MikroORM
  : Database extends { createQueryRunner: unknown; manager: infer Tx } ? Tx // TypeORM's DataSource
  : Database extends { getRepository: unknown } ? Database // TypeORM's EntityManager
  : Database extends { getQueryInterface: unknown; transaction(): Promise<infer Tx> } ? Tx // Sequelize
  : Database extends { executeQuery: unknown; transaction(): { execute(body: (tx: infer Tx) => never): unknown } } ? Tx // Kysely
  : Database extends { unsafe: unknown; begin(mode: string, body: (tx: infer Tx) => never): unknown } ? Tx // postgres.js
  : Database extends { transaction(body: (tx: infer Tx) => never): unknown } ? Tx // Drizzle, Knex, Prisma 8
  : Database extends { totalCount: number; connect(done: (error: never, client: infer Tx, release: never) => void): void } ? NonNullable<Tx>
  : Database; // a pg client

type Body = (tx: Handle) => Promise<void>;
export type Begin = (body: Body) => PromiseLike<unknown>;

/** The members of all the frameworks' root objects that this module uses. */
interface Root {
  $transaction: Begin;
  begin: Begin;
  transaction: Begin & (() => { execute: Begin });
  transactional: Begin;
  fork(): Root;
  getTransactionContext(): unknown;
  isTransaction?: boolean;
  isTransactionActive?: boolean;
  queryRunner?: { isTransactionActive: boolean };
  session: { client: PgClient };
}

export interface PgClient {
  query(text: string, values?: unknown[]): Promise<{ command: string; rows: unknown[] }>;
}

interface PgPool {
  connect(): Promise<PgClient & Record<"on" | "off", (event: "error", listener: () => void) => unknown> & { release(destroy: boolean): void }>;
}

interface GuardOptions {
  /** Takes the place of the framework's own way to run a transaction. */
  ambient?: Begin;
  /** Looks for the body's writes from a later transaction. It is called if the body returned true. */
  isCommitted?: (later: Transaction) => Promise<boolean>;
  /** A SELECT without parameters for each end of the transaction. `last` has no effect in any other transaction. */
  steps?: { first: string; last: string };
}

/** Runs `body` in a new transaction, and returns its result only if that transaction has committed. */
export async function runGuarded(
  database: object, body: (tx: Handle) => Promise<boolean>, { ambient, isCommitted, steps }: GuardOptions = {},
): Promise<boolean> {
  const own = await frameworkOf(database); // rejects an open transaction
  const framework = ambient ?? own;
  const begin = framework ?? ((work: Body) => pgTransaction(database, work));
  const [opening, closing] = guardStatements(steps, !framework);
  let wrote: boolean | undefined;
  let failure: { error: unknown } | undefined;
  let [hasBegun, hasEnded] = [false, false];

  const fence = new Fence();
  try {
    await begin(async (unfenced) => {
      hasBegun = true;
      try {
        const tx = fence.enclose(unfenced, database);
        for (const statement of opening) {
          await transactionOf(tx).query(statement, []);
        }
        const result = await body(tx);
        await closeGuard(tx, fence, closing);
        wrote = result;
      } catch (error) {
        // A framework that fails to inspect the error may skip its rollback, as Kysely does.
        failure = attempt(() => ({ error: explain(error) })) ?? { error: new Error("the handler threw a value that cannot be read", { cause: error }) };
        await fence.abort();
      }

      if (hasEnded) {
        await forever();
      }
      if (failure) {
        throw failure.error;
      }
    });
  } catch (error) {
    if (!hasBegun) {
      connectionErrors.add(Object(error) as object);
    }
    throw failure ? failure.error : explain(error); // a framework may throw the error of its rollback instead
  } finally {
    hasEnded = true;
    fence.close();
  }

  if (wrote === undefined) {
    throw failure ? failure.error : new TransactionEnded(); // Knex resolves as soon as the handler rolls back
  }

  // A statement that the handler did not await, or an ORM's hook, can still fail between CLOSE and COMMIT. The server
  // then answers COMMIT with ROLLBACK, which most frameworks neither report nor expose.
  if (wrote && framework && isCommitted && !(await runUnfenced(framework, isCommitted))) {
    throw new TransactionAborted();
  }
  return wrote;
}

/**
 * Runs `use` without a guard: in autocommit on a pool of pg, and otherwise in a transaction of its own. With
 * `setsIsolation`, it always runs in a transaction, at READ COMMITTED.
 */
export async function runAlone(
  database: object, { ambient, setsIsolation }: { ambient?: Begin; setsIsolation: boolean }, use: (transaction: Transaction) => Promise<string>,
): Promise<string> {
  const own = await frameworkOf(database);
  const framework = ambient ?? own;
  if (framework) {
    return runUnfenced(framework, async (transaction) => {
      await (setsIsolation && transaction.query(`SET TRANSACTION ${READ_COMMITTED}`, []));
      return use({ ...transaction, probe: false });
    });
  }

  return withClient(database, (client) => runAloneOn(client, setsIsolation, use));
}

/** `runAlone` on a borrowed client of pg, which must be destroyed after a failure. */
export async function runAloneOn(client: PgClient, setsIsolation: boolean, use: (transaction: Transaction) => Promise<string>): Promise<string> {
  await (setsIsolation && client.query(`BEGIN ${READ_COMMITTED}`));
  const result = await use({ query: async (text, values) => (await client.query(text, values)).rows });
  await (setsIsolation && client.query("COMMIT"));
  return result;
}

/** Runs this library's own statements in a transaction of the framework. */
async function runUnfenced<Result>(framework: Begin, use: (transaction: Transaction) => Promise<Result>): Promise<Result> {
  let result!: Result;
  await framework(async (tx) => {
    try {
      result = await use(transactionOf(tx));
    } catch (error) {
      await abortUnfenced(tx, error);
      throw error;
    }
  });
  return result;
}

/** The messages before and after the body. Only pg is sure to accept several statements in one. */
function guardStatements(steps: GuardOptions["steps"], isPg: boolean): [string[], string[]] {
  if (!steps) {
    return [[DECLARE], [CLOSE]];
  }
  return isPg ? [[`${DECLARE}; ${steps.first}`], [`${CLOSE}; ${steps.last}`]] : [[DECLARE, steps.first], [steps.last + IF_GUARDED, CLOSE]];
}

async function closeGuard(tx: Handle, fence: Fence, statements: string[]): Promise<void> {
  let transaction: Transaction;
  try {
    transaction = transactionOf(tx); // again, because an ended transaction's connection may now have another handler's guard
  } catch {
    throw new TransactionEnded();
  }

  await transaction.flush?.();
  for (const statement of statements.slice(0, -1)) {
    await transaction.query(statement, []);
  }
  await fence.finish(transaction, statements.at(-1)!);
}

function explain(error: unknown): unknown {
  if (error instanceof TransactionAborted || error instanceof TransactionEnded) {
    return error;
  }

  const { code, message = "" } = diagnostics(error);
  if (code === "25P02") {
    return new TransactionAborted({ cause: error });
  }

  const ended = (code === "42704" && message.includes(EARLY_COMMIT)) || (code === "34000" && message.includes("countersign_guard"))
    || (error as Partial<Error> | undefined)?.cause instanceof TransactionEnded // Drizzle wraps the fence's error
    || ENDED_IN_FRAMEWORK.test(String((error as Partial<Error> | undefined)?.message));
  return ended ? new TransactionEnded({ cause: error }) : error;
}

/** Returns the framework's way to run a transaction, or nothing for pg. The tests of shape follow `transactionOf`. */
async function frameworkOf(database: object): Promise<Begin | undefined> {
  const root = database as Root;
  const transaction: Begin = (body) => root.transaction(body);
  if (has(root, "$queryRawUnsafe")) {
    refuseIf(!has(root, "$connect"));
    return (body) => root.$transaction(body);
  }
  if (has(root, "executeQuery")) {
    refuseIf(root.isTransaction);
    return (body) => root.transaction().execute(body);
  }

  if (has(root, "getTransactionContext")) {
    refuseIf(root.getTransactionContext());
    return (body) => root.fork().transactional(body); // the fork keeps a failed handler's entities out of its retry
  }
  if (has(root, "unsafe")) {
    refuseIf(has(root, "savepoint"));
    return (body) => root.begin(body);
  }

  if (has(root, "selectDistinctOn")) {
    refuseIf(has(root, "rollback"));
    if (has(root.session.client, "setTypeParser")) {
      await requireIdle(root.session.client, IS_FIRST); // Drizzle on a single pg client
    } else if (isPlainDrizzleOnPool(root)) {
      // Drizzle does not listen for its client's errors, and does not release the client if BEGIN fails. A copy would
      // skip the `transaction` of an application's wrapper, so this is only for a plain Drizzle object.
      return (body) => withClient(root.session.client, (client) =>
        copyWith(root, { session: copyWith(root.session, { client }) }).transaction(body));
    }
    return transaction;
  }

  // In order: Prisma 8, Knex, TypeORM's EntityManager and QueryRunner, and Sequelize.
  refuseIf("invalidated" in root || root.isTransaction || root.queryRunner?.isTransactionActive
    || root.isTransactionActive || has(root, "afterCommit"));
  if (has(root, "transaction")) {
    return transaction;
  }
  if (has(root, "setTypeParser") || "totalCount" in root) {
    return undefined;
  }
  throw new TypeError("expected a pool or client of pg, or the root object of postgres.js, Prisma, Drizzle, Knex, Kysely, TypeORM, Sequelize or MikroORM");
}

/** Whether it is Drizzle on a pool of pg, without an application's wrapper of `transaction`. */
export function isPlainDrizzleOnPool(database: object): boolean {
  const root = database as Root;
  return has(root, "selectDistinctOn") && "totalCount" in root.session.client && !types.isProxy(root) && !Object.hasOwn(root, "transaction");
}

/** Destroys the client after a failure. That rolls back, and no statement can follow. */
export async function withClient<Result>(pool: object, use: (client: PgClient) => PromiseLike<Result>): Promise<Result> {
  const client = await (pool as PgPool).connect();
  const ignore = (): void => undefined; // without a listener, a lost connection ends the process; the next query reports it
  client.on("error", ignore);

  let failed = true;
  try {
    const result = await use(client);
    failed = false;
    return result;
  } finally {
    client.release(failed);
    client.off("error", ignore);
  }
}

async function pgTransaction(database: object, body: Body, isPooled = false): Promise<void> {
  if ("totalCount" in database) {
    return withClient(database, (client) => pgTransaction(client, body, true));
  }

  const client = database as PgClient;
  await requireIdle(client, `BEGIN; ${IS_FIRST}`); // inside a transaction, BEGIN only warns
  try {
    await body(client);
  } catch (error) {
    if (!isPooled) {
      await client.query("ROLLBACK");
    }
    throw error;
  }

  if ((await client.query("COMMIT")).command !== "COMMIT") {
    throw new TransactionAborted();
  }
}

/** Runs statements that end with `IS_FIRST`. It asks the server, because a client's status is missing or out of date. */
async function requireIdle(client: PgClient, statements: string): Promise<void> {
  const results = await client.query(statements).catch((error: unknown) => {
    refuseIf(diagnostics(error).code === "25P02");
    throw error;
  });
  refuseIf([results].flat().at(-1)?.rows.length === 0);
}

function refuseIf(inTransaction: unknown): void {
  if (inTransaction) {
    throw new AlreadyInTransaction();
  }
}
