/**
 * Rejects a handler's writes through another connection of TypeORM or nestjs-cls, which would commit separately.
 *
 * A statement's text cannot tell whether it writes, so the server is asked just before the other transaction commits.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import { dataSourceOf, defaultTransactionalDataSource, nestjsClsHosts, type TransactionHost } from "./ambient.js";
import { shared, sharedSet } from "./copies.js";
import { WriteOutsideTransaction } from "./handler-errors.js";
import { evaluate, type Handle, has, sqlstate, type Transaction, transactionOf } from "./transactions.js";

/** The backend's id, and then the database. Addresses do not identify a database, because of poolers and DNS aliases. */
const IDENTITY = `pg_catalog.concat_ws(' ', pg_catalog.pg_backend_pid(),
  extract(epoch FROM pg_catalog.pg_postmaster_start_time()), pg_catalog.current_database())`;
/** Locking a row also assigns a transaction id, and a statement that changes no row also takes the table lock. */
const IDENTITY_OF_WRITER = `(CASE WHEN pg_catalog.pg_current_xact_id_if_assigned() IS NULL THEN '' WHEN EXISTS (
    SELECT FROM pg_catalog.pg_locks JOIN pg_catalog.pg_class ON oid = relation
     WHERE pid = pg_catalog.pg_backend_pid() AND mode = 'RowExclusiveLock' AND relkind IN ('r', 'p', 'f')
       AND relpersistence <> 't' AND relname <> $1::text
  ) THEN ${IDENTITY} ELSE '' END)`;
const COMMENTS = /^(?:[\s(]|--.*|\/\*[^]*?\*\/)*/;
const MAY_WRITE = /^(?:(?:insert|update|delete|merge|with|call|do|execute)\b|select\b[^]*[\w"]\()/i;
const COMMITS_ITSELF = "2D000";

interface DataSource {
  options: { type: string; cache?: { tableName?: string } };
  createQueryRunner(...values: unknown[]): QueryRunner;
}

interface QueryRunner {
  connect(): Promise<{ query(text: string, values?: unknown[]): Promise<{ rows: unknown[] }> }>;
  query(text: string, ...values: unknown[]): Promise<unknown>;
}

const watches = shared("watches", () => new AsyncLocalStorage<Watch | undefined>());
const hooked = sharedSet("hooked");

/** Lets a handler write outside the inbox's transaction. Such a write survives a failure, and repeats on a retry. */
export function sideWrites<Result>(work: () => Result | PromiseLike<Result>): Promise<Result> {
  return watches.run(undefined, async () => await work());
}

/** Runs a handler. It throws `WriteOutsideTransaction` even if the handler has caught that error. */
export async function rejectSideWrites(database: object, tx: Handle, handler: () => Promise<void>): Promise<void> {
  const hosts = await nestjsClsHosts();
  const sources = [database, await defaultTransactionalDataSource(), ...hosts.map(({ root }) => root)].map(dataSourceOf).filter(isTypeOrm);
  if (hosts.length + sources.length === 0) {
    return handler();
  }
  sources.filter(isNew).forEach(hookDataSource);
  hosts.filter(({ host, root }) => !isTypeOrm(dataSourceOf(root)) && isNew(host)).forEach(({ host }) => hookHost(host));

  const watch = new Watch(tx);
  try {
    await watches.run(watch, handler);
  } finally {
    watch.hasEnded = true; // for the work that outlives the handler
  }
  if (watch.error) {
    throw watch.error;
  }
}

/** One run of a handler. */
class Watch {
  hasEnded = false;
  error: WriteOutsideTransaction | undefined;

  constructor(private readonly tx: Handle) {}

  /** Throws if the expression gives another backend of the inbox's database. A failure of the check refuses nothing. */
  async reject(other: Transaction, expression: string, values: string[]): Promise<void> {
    const [theirs, ours] = await this.#identities(other, expression, values).catch(() => []);
    if (theirs && ours && theirs !== ours && theirs.replace(/^\d+/, "") === ours.replace(/^\d+/, "")) {
      throw (this.error = new WriteOutsideTransaction());
    }
  }

  async #identities(other: Transaction, expression: string, values: string[]): Promise<string[]> {
    const theirs = await evaluate(other, expression, values);
    return theirs && !this.hasEnded ? [theirs, await evaluate(transactionOf(this.tx), IDENTITY, [])] : [];
  }
}

function activeWatch(): Watch | undefined {
  const watch = watches.getStore();
  return watch?.hasEnded ? undefined : watch;
}

function isTypeOrm(source: object | undefined): source is DataSource {
  return has(source, "createQueryRunner") && (source as Partial<DataSource>).options?.type === "postgres";
}

function isNew(target: object): boolean {
  return !hooked.has(target) && Boolean(hooked.add(target));
}

/** The inbox's own query runner predates the handler, so it is not watched. */
function hookDataSource(source: DataSource): void {
  const create = source.createQueryRunner.bind(source);
  source.createQueryRunner = (...values) => {
    const runner = create(...values);
    if (activeWatch()) {
      watchRunner(runner, source.options.cache?.tableName ?? "query-result-cache");
    }
    return runner;
  };
}

/** `cacheTable` is exempt, because a cached read writes to it. */
function watchRunner(runner: QueryRunner, cacheTable: string): void {
  const query = runner.query.bind(runner);
  const direct: Transaction = { query: async (text, values) => (await (await runner.connect()).query(text, values)).rows };
  let isInTransaction = false;

  async function beforeCommit(watch: Watch): Promise<void> {
    await watch.reject(direct, IDENTITY_OF_WRITER, [cacheTable]).catch(async (error: unknown) => {
      await direct.query("ROLLBACK", []);
      throw error;
    });
  }

  async function alone(watch: Watch, statement: () => Promise<unknown>): Promise<unknown> {
    await direct.query("BEGIN", []);
    let result: unknown;
    try {
      result = await statement();
    } catch (error) {
      await Promise.allSettled([direct.query("ROLLBACK", [])]);
      if (sqlstate(error) !== COMMITS_ITSELF) {
        throw error;
      }
      await watch.reject(direct, IDENTITY, []);
      return statement();
    }

    await beforeCommit(watch);
    await query("COMMIT"); // a deferred constraint then fails with TypeORM's own error
    return result;
  }

  runner.query = async (text, ...values) => {
    const [watch, command] = [activeWatch(), text.replace(COMMENTS, "")];
    if (watch && !isInTransaction && MAY_WRITE.test(command)) {
      isInTransaction = true;
      return alone(watch, () => query(text, ...values)).finally(() => (isInTransaction = false));
    }

    const isCommit = /^(commit|end)\b/i.test(command);
    isInTransaction = /^(begin|start)\b/i.test(command) || (isInTransaction && !isCommit && !/^rollback[\s;]*$/i.test(command));
    if (watch && isCommit) {
      await beforeCommit(watch);
    }
    return query(text, ...values);
  };
}

/** `@Transactional()` calls this method, with any adapter. */
function hookHost(host: TransactionHost): void {
  const withTransaction = host.withTransaction.bind(host) as (...values: unknown[]) => Promise<void>;

  const watched = (watch: Watch, outer: Handle, body: () => unknown) => async (): Promise<unknown> => {
    const result = await body();
    const other = host.isTransactionActive() && host.tx !== outer ? adapted(host.tx) : undefined;
    if (other) {
      await other.flush?.();
      await watch.reject(other, IDENTITY_OF_WRITER, [""]);
    }
    return result;
  };

  host.withTransaction = (...values: unknown[]) => {
    const watch = activeWatch();
    return withTransaction(...values.map((value) => (watch && typeof value === "function" ? watched(watch, host.tx, value as () => unknown) : value)));
  };
}

function adapted(tx: Handle): Transaction | undefined {
  try {
    return transactionOf(tx);
  } catch {
    return undefined; // an adapter of another database
  }
}
