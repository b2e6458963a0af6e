/**
 * Begins a handler's transaction through typeorm-transactional or nestjs-cls, if one of them manages the database.
 *
 * Their `@Transactional()` services join only a transaction of their own, and would otherwise commit on a second connection.
 */

import type { Begin } from "./guard.js";
import { AlreadyInTransaction } from "./handler-errors.js";
import { importOptional } from "./optional.js";
import type { Handle } from "./transactions.js";

/** `addTransactionalDataSource` stores the data source's name in this member. */
const TYPEORM_MARK = "@transactional/data-source";
const CANNOT_JOIN = "typeorm-transactional manages this DataSource, and handle cannot join its transactions, because the library is"
  + " bundled or installed twice, or the DataSource was added with patch: false; call receive inside a @Transactional() method instead";

interface DataSource {
  [TYPEORM_MARK]?: string;
  manager: Handle & { queryRunner?: { isTransactionActive: boolean } };
}

interface TypeOrmTransactional {
  getDataSourceByName(name: string): object | undefined;
  runInTransaction(body: () => Promise<void>, options: { connectionName: string }): Promise<void>;
}

export interface TransactionHost {
  tx: Handle;
  isTransactionActive(): boolean;
  withTransaction(body: () => Promise<void>): Promise<void>;
  withoutTransaction<Result>(body: () => Promise<Result>): Promise<Result>;
}

interface NestjsCls {
  /** No public method lists the hosts of named connections. */
  TransactionHost: { _instanceMap?: Map<symbol, TransactionHost> };
}

/** The managing library's way to run a transaction, if there is one. */
export function ambientTransactions(database: object): Promise<Begin | undefined> {
  const source = dataSourceOf(database)!;
  const name = (source as Partial<DataSource>)[TYPEORM_MARK];
  return name === undefined ? throughNestjsCls(source) : throughTypeOrmTransactional(source as DataSource, name);
}

/** TypeORM's root EntityManager stands for its DataSource. Any other object stands for itself. */
export function dataSourceOf(database: object | undefined): object | undefined {
  const { dataSource, connection, queryRunner } = (database ?? {}) as { dataSource?: DataSource; connection?: DataSource; queryRunner?: object };
  return database && "getRepository" in database && !queryRunner ? dataSource ?? connection ?? database : database;
}

/** typeorm-transactional has no way to list its other data sources. */
export async function defaultTransactionalDataSource(): Promise<object | undefined> {
  return (await importOptional<TypeOrmTransactional>("typeorm-transactional"))?.getDataSourceByName("default");
}

/** Each connection of nestjs-cls, with the object that its `tx` is outside a transaction. */
export async function nestjsClsHosts(): Promise<{ host: TransactionHost; root: object }[]> {
  const library = await importOptional<NestjsCls>("@nestjs-cls/transactional");
  const hosts = [...library?.TransactionHost._instanceMap?.values() ?? []];
  return Promise.all(hosts.map((host) => host.withoutTransaction(() => Promise.resolve({ host, root: host.tx }))));
}

async function throughTypeOrmTransactional(source: DataSource, connectionName: string): Promise<Begin> {
  if (source.manager.queryRunner?.isTransactionActive) {
    throw new AlreadyInTransaction();
  }

  const library = await importOptional<TypeOrmTransactional>("typeorm-transactional");
  const isPatched = "get" in (Object.getOwnPropertyDescriptor(source, "manager") ?? {});
  if (library?.getDataSourceByName(connectionName) !== source || !isPatched) {
    throw new TypeError(CANNOT_JOIN);
  }
  return (body) => library.runInTransaction(() => body(source.manager), { connectionName });
}

async function throughNestjsCls(source: object): Promise<Begin | undefined> {
  for (const { host, root } of await nestjsClsHosts()) {
    if (root !== source && root !== (source as Partial<DataSource>).manager) {
      continue;
    }

    if (host.isTransactionActive()) {
      throw new AlreadyInTransaction();
    }
    return (body) => host.withTransaction(() => body(host.tx));
  }
  return undefined;
}
