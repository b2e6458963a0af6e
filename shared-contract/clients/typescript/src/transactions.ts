/** Runs a statement in the caller's transaction. Handles are recognized by shape, so no framework is imported. */

import { randomUUID } from "node:crypto";
import { own } from "./copies.js";
import { type DrizzleInternals, requireOpen } from "./drizzle.js";
import { setupHint, withHint } from "./hints.js";

/** An open transaction of pg, postgres.js, Prisma, Drizzle, Knex, Kysely, TypeORM, Sequelize or MikroORM. */
export type Handle = PgClient | PostgresJs | Prisma | Prisma8 | Drizzle | Knex | Kysely | TypeOrm | Sequelize | MikroOrm;

interface PgClient {
  query(text: string, values?: unknown[]): Promise<{ rows: unknown[] }>;
  getTransactionStatus?(): string | null;
  readyForQuery?: boolean;
  /** Only a pool has this. */
  totalCount?: never;
}

interface PostgresJs {
  unsafe(text: string, values: never[]): PromiseLike<unknown[]>;
  /** Only a pool has this. */
  end?: never;
}

interface Prisma {
  $queryRawUnsafe(text: string, ...values: unknown[]): PromiseLike<unknown>;
}

interface Prisma8 {
  raw: { sql: unknown };
  query(plan: never): PromiseLike<unknown>;
  /** Only a transaction has this. */
  invalidated: boolean;
}

type Prisma8Tag = (fragments: string[], ...values: unknown[]) => { returnsRow(codecs: object): { build(): never } };

interface Drizzle {
  execute(query: never): unknown;
  rollback(): never;
}

interface Knex {
  raw(text: string, values: never[]): PromiseLike<unknown>;
  isTransaction?: boolean;
}

interface Kysely {
  executeQuery(query: never): Promise<{ rows: unknown[] }>;
  isTransaction: boolean;
  withoutPlugins?(): Kysely;
}

/** A `QueryRunner`, an `EntityManager` or a `Repository`. */
type TypeOrm = QueryRunner | { queryRunner?: QueryRunner; getRepository: unknown } | { manager: { getRepository: unknown } };

interface QueryRunner {
  isTransactionActive: boolean;
  isReleased: boolean;
}

interface Sequelize {
  afterCommit(hook: never): unknown;
}

interface SequelizeInternals {
  finished?: string;
  connection?: unknown;
  parent?: SequelizeInternals;
}

interface MikroOrm {
  flush(): Promise<void>;
  getTransactionContext(): unknown;
}

/** What the client needs from a handle. */
export interface Transaction {
  query(text: string, values: unknown[]): PromiseLike<unknown>;
  /** The handle cannot tell whether a transaction is open, so the server must be asked. */
  probe?: boolean;
  /** The framework sends COMMIT, and reports success even if the server answers ROLLBACK. */
  ignoresRollback?: boolean;
  /** Writes the framework's pending changes, so that their row locks precede the aggregate's lock. */
  flush?: () => Promise<void>;
}

export const REFUSE = "SELECT countersign.refuse($1::text)";
/** Fails with 25P01 outside a transaction. The savepoint is empty, so it takes no transaction id. */
const PROBE = "SAVEPOINT countersign_probe; RELEASE countersign_probe; SET LOCAL countersign.probed = on";
const IF_PROBED = " WHERE current_setting('countersign.probed', true) = 'on'";
const NO_TRANSACTION = "append and receive must run inside your business transaction; send BEGIN first";
const UNEXPECTED = "the driver returned an unexpected value; remove any transform or type parser that changes text columns";
const UNRECOGNIZED = "expected a transaction of pg, postgres.js, Prisma, Drizzle, Knex, Kysely, TypeORM, Sequelize or MikroORM";

/** Throws if the handle is a pool, is known to have no open transaction, or is not a handle. */
export function transactionOf(handle: Handle): Transaction {
  if (has(handle, "$queryRawUnsafe")) {
    rejectPool(has(handle, "$connect"), "the argument of prisma.$transaction(async (tx) => …)");
    const prisma = handle as Prisma;
    return { query: (text, values) => prisma.$queryRawUnsafe(text, ...values), ignoresRollback: true };
  }
  if (has(handle, "query") && has((handle as Prisma8).raw, "sql")) {
    rejectPool(!("invalidated" in handle), "the argument of db.transaction(async (tx) => …)");
    return { query: (text, values) => queryPrisma8(handle as Prisma8, text, values), ignoresRollback: true };
  }

  if (has(handle, "executeQuery")) {
    rejectPool(!(handle as Kysely).isTransaction, "the argument of db.transaction().execute(async (trx) => …)");
    // Plugins rewrite results: ParseJSONResultsPlugin, for one, parses the text that the client expects.
    const kysely = (handle as Kysely).withoutPlugins?.() ?? (handle as Kysely);
    const query = async (sql: string, parameters: unknown[]): Promise<unknown> => {
      const node = { kind: "RawNode", sqlFragments: [sql], parameters: [] };
      const compiled = { sql, parameters, query: node, queryId: { queryId: randomUUID() } };
      return (await kysely.executeQuery(compiled as never)).rows;
    };
    return { query, ignoresRollback: true };
  }

  if (has(handle, "raw") && has(handle, "queryBuilder")) {
    const knex = handle as Knex;
    rejectPool(!knex.isTransaction, "the argument of knex.transaction(async (trx) => …)");
    const query = async (text: string, values: unknown[]): Promise<unknown> =>
      ((await knex.raw(text.replaceAll(/\$\d+/g, "?"), values as never[])) as { rows: unknown }).rows;
    return { query, ignoresRollback: true };
  }

  if (has(handle, "execute") && has(handle, "selectDistinctOn")) {
    rejectPool(!has(handle, "rollback"), "the argument of db.transaction(async (tx) => …)");
    const drizzle = handle as unknown as DrizzleInternals;
    requireOpen(drizzle);
    return throughDriver(drizzle.session.client);
  }
  if (has(handle, "getTransactionContext")) {
    return mikroOrm(handle as MikroOrm);
  }

  if (has(handle, "afterCommit") && "sequelize" in handle) {
    const transaction = handle as SequelizeInternals;
    // A savepoint does not learn that its transaction has ended.
    for (let level: SequelizeInternals | undefined = transaction; level; level = level.parent) {
      if (level.finished) {
        throw own(new Error("this Sequelize transaction has ended; await append and receive before its commit or rollback"));
      }
    }
    return throughDriver(requirePg(transaction.connection));
  }

  rejectPool(has(handle, "getQueryInterface"), "the argument of sequelize.transaction(async (transaction) => …)");
  if (has(handle, "createQueryBuilder") || has(handle, "createTable")) {
    return typeOrm(handle);
  }
  if (has(handle, "unsafe")) {
    rejectPool(has(handle, "end"), "the argument of sql.begin(async (tx) => …)");
    return { query: (text, values) => (handle as PostgresJs).unsafe(text, values as never[]), probe: true };
  }

  if (has(handle, "query")) {
    rejectPool("totalCount" in handle, "a client from pool.connect(), after BEGIN");
    const client = handle as PgClient;
    // A busy client's status is out of date: the statement in flight may be a COMMIT or a ROLLBACK.
    const status = client.readyForQuery === false ? undefined : client.getTransactionStatus?.();
    if (status === "I") {
      throw own(new Error(NO_TRANSACTION));
    }

    const query = async (text: string, values: unknown[]): Promise<unknown> => {
      try {
        const result = await client.query(text, values);
        return Array.isArray(result) ? result : result.rows; // a wrapper may return only the rows
      } catch (error) {
        // Only a call tells a wrapper of pg from another library's `query`, which has other parameters or results.
        const isOtherLibrary = (error as Error | undefined)?.name === "TypeError" && !has(client, "setTypeParser");
        throw isOtherLibrary ? new TypeError(UNRECOGNIZED, { cause: error }) : error;
      }
    };
    return { query, probe: !status };
  }
  throw own(new TypeError(UNRECOGNIZED));
}

/** Prisma 8 takes SQL only as a tagged template, which cannot bind null. `text` must use each parameter once, in order. */
async function queryPrisma8(tx: Prisma8, text: string, values: unknown[]): Promise<unknown> {
  const fragments = text.replaceAll(/\$(\d+)/g, (marker, number) => (values[number - 1] === null ? "NULL" : marker)).split(/\$\d+/);
  const statement = (tx.raw.sql as Prisma8Tag)(fragments, ...values.filter((value) => value !== null));
  return tx.query(statement.returnsRow({ id: "pg/text@1" }).build());
}

/** Bypasses a framework whose errors and logs would quote the payload. */
function throughDriver(connection: unknown): Transaction {
  return { ...transactionOf(connection as Handle), ignoresRollback: true };
}

function requirePg(connection: unknown): unknown {
  if (!has(connection, "setTypeParser")) {
    throw own(new TypeError("the outbox needs PostgreSQL; in tests on another database, use RecordingOutbox from countersign/testing"));
  }
  return connection;
}

function typeOrm(handle: object): Transaction {
  type Runner = QueryRunner & { databaseConnection?: unknown };
  const { queryRunner, manager } = handle as { queryRunner?: Runner; manager?: { queryRunner?: Runner } };
  const runner = has(handle, "createTable") ? (handle as Runner) : (queryRunner ?? manager?.queryRunner);
  rejectPool(!runner, "the argument of dataSource.transaction(async (manager) => …)");
  if (!runner?.isTransactionActive || runner.isReleased) {
    throw own(new Error("this TypeORM handle has no open transaction; await append and receive inside dataSource.transaction"));
  }
  return throughDriver(requirePg(runner.databaseConnection));
}

function mikroOrm(em: MikroOrm): Transaction {
  const context = em.getTransactionContext();
  rejectPool(!context, "the argument of em.transactional(async (em) => …)");
  const flush = (): Promise<void> =>
    em.flush().catch((error: unknown) => {
      // A lifecycle hook runs within a flush, and MikroORM has no API to detect one.
      if (!(error as Error).message.includes("from inside lifecycle hook")) {
        throw error;
      }
    });
  return { ...transactionOf(context as Handle), flush };
}

/** A call of an SQL function. Its parameters must be cast from text, the one type that all drivers agree on. */
export interface Call {
  expression: string;
  /** A function with the same parameters, all text, that returns its error and makes COMMIT fail. */
  guarded: string;
}

/** Returns the call's result as text. After an error, a framework does not report a successful commit. */
export async function invoke(transaction: Transaction, call: Call, values: unknown[]): Promise<string> {
  if (transaction.flush) {
    await transaction.flush().catch(async (error: unknown) => {
      // This fails in turn if the flush has aborted the transaction.
      await preventCommit(transaction, "the flush before the call failed").catch(() => undefined);
      throw error;
    });
  }

  if (!transaction.ignoresRollback) {
    return evaluate(transaction, call.expression, values);
  }

  const parameters = values.map((_, index) => `$${index + 1}::text`).join(", ");
  const answer = await evaluate(transaction, `${call.guarded}(${parameters})`, values);
  const result = JSON.parse(answer) as { value: string } | { error: { message: string } };
  if ("error" in result) {
    throw Object.assign(new Error(result.error.message), result.error);
  }
  return result.value;
}

/** Returns an SQL expression's value as text. */
export async function evaluate(transaction: Transaction, expression: string, values: unknown[]): Promise<string> {
  const select = `SELECT ${expression}::text AS id`;
  // The statement is queued together with the probe, or a ROLLBACK could get between them and leave it in autocommit.
  const results = transaction.probe
    ? [transaction.query(PROBE, []), transaction.query(select + IF_PROBED, values.map(parameter))]
    : [transaction.query(select, values.map(parameter))];
  const answers = await Promise.all(results).catch((error: unknown) => {
    throw sqlstate(error) === "25P01" ? new Error(NO_TRANSACTION, { cause: error }) : explainSetup(error, expression);
  });
  if (!answers.at(-1)) {
    throw own(new TypeError(UNRECOGNIZED));
  }

  const [row] = answers.at(-1) as object[];
  if (!row) {
    throw own(new Error(NO_TRANSACTION));
  }

  const [value] = Object.values(row) as unknown[]; // the driver may have renamed the column
  if (typeof value !== "string") {
    throw own(new TypeError(UNEXPECTED));
  }
  return value;
}

/** Parses a boolean that was cast to text. */
export function toBoolean(text: string): boolean {
  if (text !== "true" && text !== "false") {
    throw own(new TypeError(UNEXPECTED));
  }
  return text === "true";
}

/** Keeps the transaction, or its current savepoint, from committing. May throw CS001. */
export async function preventCommit(transaction: Transaction, reason: string): Promise<void> {
  // COMMIT runs a holdable cursor's query, so COMMIT itself fails and the framework has to report it.
  const cursor = `DECLARE "countersign ${randomUUID()}" CURSOR WITH HOLD FOR `;
  try {
    await transaction.query(transaction.ignoresRollback ? cursor + REFUSE : REFUSE, [reason]);
  } catch (error) {
    throw explainSetup(error, REFUSE);
  }
}

function explainSetup(error: unknown, statement: string): unknown {
  return withHint(error, setupHint(sqlstate(error), statement));
}

/** The SQLSTATE of a database error, however the framework wrapped it. */
export function sqlstate(error: unknown): string | undefined {
  return diagnostics(error).code;
}

interface DatabaseError {
  code?: string;
  originalCode?: string;
  message?: string;
  detail?: string;
  hint?: string;
  constraint?: string;
  /** The name that postgres.js gives to `constraint`. */
  constraint_name?: string;
  severity?: string;
  cause?: DatabaseError;
  original?: DatabaseError;
  meta?: DatabaseError & { driverAdapterError?: DatabaseError };
}

type Diagnostics = Pick<DatabaseError, "code" | "message" | "severity" | "hint" | "constraint"> & { detail: string };

export function diagnostics(error: unknown): Diagnostics {
  const outer = error as DatabaseError | undefined;
  for (const inner of [outer, outer?.cause, outer?.cause?.cause, outer?.original, outer?.meta?.driverAdapterError?.cause, outer?.meta]) {
    const code = inner?.originalCode ?? inner?.code;
    // Prisma's P2010 and Node's EPIPE also have five characters.
    if (typeof code === "string" && /^(\d\w|CS|F0|HV|P0|XX)\w{3}$/.test(code)) {
      const constraint = inner?.constraint ?? inner?.constraint_name;
      return { code, message: inner?.message, severity: inner?.severity, detail: inner?.detail ?? "", hint: inner?.hint, constraint };
    }
  }
  return { detail: "" };
}

/** A value as text, or null. */
export function parameter(value: unknown): unknown {
  if (value instanceof Date) {
    // PostgreSQL cannot parse other years in this notation. It rejects infinity with the argument's name.
    return value.getUTCFullYear() >= 1 && value.getUTCFullYear() <= 9999 ? value.toISOString() : "infinity";
  }
  return typeof value === "number" || typeof value === "bigint" ? String(value) : (value ?? null);
}

export function has(handle: unknown, method: string): boolean {
  return typeof (handle as Record<string, unknown> | undefined)?.[method] === "function";
}

function rejectPool(isPool: boolean, remedy: string): void {
  if (isPool) {
    throw own(new TypeError(`this handle is a pool and would commit separately from your transaction; pass ${remedy}`));
  }
}
