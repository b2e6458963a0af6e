/**
 * Keeps a handler's statements off its connection once its transaction has ended.
 *
 * pg and postgres.js 3 would send such a statement, which then commits by itself or joins the connection's next
 * transaction. Knex, Kysely, MikroORM, Prisma and postgres.js 4 reject it themselves.
 */

import type { EventEmitter } from "node:events";
import { setImmediate } from "node:timers/promises";
import { TransactionEnded } from "./handler-errors.js";
import { type Method, type PgClient, StandIn } from "./stand-in.js";
import { type Handle, has, type Transaction } from "./transactions.js";

const SOCKET_ERRORS = ["CONNECTION_CLOSED", "ECONNRESET", "EPIPE", "ETIMEDOUT"];
const ENDS_TRANSACTION = /^\s*(commit|end|rollback|abort)(\s+(work|transaction))?[\s;]*$/i;

/** It is read at load time, so that an application's fake timers do not stop `handle`. */
export const nextTurn: () => Promise<void> = setImmediate;

/** A query of postgres.js 3, which calls `handler` to send itself. */
interface Query {
  strings: string[];
  handler: (query: Query) => void;
  reject: (error: Error) => void;
}

/** The access of one `handle` call to its connection. */
export class Fence {
  /** The number of statements that have passed. */
  #sent = 0;
  #isOpen = true;
  #isLost = false;
  #restore: (() => void) | undefined;
  /** The connection under TypeORM or Drizzle, whose own ROLLBACK cannot pass the closed fence. */
  #client: PgClient | undefined;
  #standIn: StandIn | undefined;

  /** Returns the handle for the handler. It changes only objects that belong to this transaction. */
  enclose(tx: Handle, database: object): Handle {
    if (has(tx, "selectDistinctOn")) {
      const drizzle = tx as unknown as { session: { client: object } };
      const { client } = drizzle.session;
      if (drizzle.session === (database as typeof drizzle).session) {
        drizzle.session = copyWith(drizzle.session, {});
      }
      if (has(client, "setTypeParser")) {
        this.#watchDrizzleOnPg(drizzle.session);
      }
      drizzle.session.client = this.#driver(client);
    } else if (has(tx, "afterCommit")) {
      // Sequelize's savepoints copy the connection, and do not learn that their transaction has ended.
      const restore = this.#replace(tx, "connection");
      for (const name of ["commit", "rollback"]) {
        const end = Reflect.get(tx, name) as Method;
        Reflect.set(tx, name, () => (restore(), end.call(tx))); // the pool takes back only the original
      }
    } else if ("queryRunner" in tx && tx.queryRunner) {
      this.#client = Reflect.get(tx.queryRunner, "databaseConnection") as PgClient;
      this.#restore = this.#replace(tx.queryRunner, "databaseConnection");
    }
    return this.#driver(tx);
  }

  /**
   * Call it after a success, to send the last statement before COMMIT. Work that the handler left running joins the
   * transaction for as long as it keeps the connection busy.
   */
  async finish(transaction: Transaction, lastStatement: string): Promise<void> {
    let statement = lastStatement;
    let expected: number;
    do {
      expected = this.#sent + 1;
      // An application's wrapper of `query` may add statements, which would look like such work for ever.
      await (this.#standIn ? this.#standIn.send(statement, []) : transaction.query(statement, []));
      await nextTurn();
      statement = "SELECT";
    } while (this.#sent > expected);

    this.#standIn?.release();
  }

  /** Call it after a failure, before the framework rolls back. */
  async abort(): Promise<void> {
    this.#isOpen = false;
    await Promise.allSettled([this.#client?.query("ROLLBACK")]);
    if (this.#isLost) {
      await forever(); // postgres.js 3 fails the transaction when its socket closes
    }
  }

  /** Call it when the framework has ended the transaction. */
  close(): void {
    this.#isOpen = false;
    this.#client = undefined;
    this.#restore?.();
  }

  #watchDrizzleOnPg(session: { client: object }): void {
    const client = session.client as PgClient & EventEmitter;
    const ignore = (): void => undefined; // without a listener, a lost connection ends the process
    client.on("error", ignore);

    this.#client = client;
    this.#restore = () => {
      client.off("error", ignore);
      // The ended transaction must not share a stand-in with the next one.
      session.client = new StandIn(client, this.#pgQuery(client)).proxy;
    };
  }

  #replace(owner: object, member: string): () => void {
    const connection = Reflect.get(owner, member) as object;
    Reflect.set(owner, member, this.#driver(connection));
    return () => Reflect.set(owner, member, connection);
  }

  #driver<Driver extends object>(driver: Driver): Driver {
    if (has(driver, "setTypeParser")) {
      this.#standIn = StandIn.acquire(driver as PgClient, this.#pgQuery(driver as PgClient));
      return this.#standIn.proxy as Driver;
    }
    return isPostgresJs3(driver) ? (this.#postgresJs(driver as Method) as Driver) : driver;
  }

  #pgQuery(client: PgClient): Method {
    return (...values) => {
      if (this.#isOpen) {
        this.#sent += 1;
        return client.query(...values);
      }

      const statement = values[0] as string | { text?: string };
      const callback = values.at(-1);
      if (typeof callback === "function") {
        return process.nextTick(callback, lateStatement());
      }
      if (has(statement, "submit")) {
        throw lateStatement(); // a cursor or a stream
      }

      const isRollback = /^rollback$/i.test(typeof statement === "string" ? statement : statement.text ?? "");
      return isRollback ? Promise.resolve({ command: "ROLLBACK", rows: [] }) : Promise.reject(lateStatement());
    };
  }

  #postgresJs(sql: Method): Method {
    const { unsafe, file, savepoint } = sql as unknown as Record<"unsafe" | "file" | "savepoint", Method>;
    const fenced = (create: Method): Method => (...values) => {
      const query = create(...values) as Query;
      if (has(query, "handler")) {
        const send = query.handler;
        query.handler = Object.assign(() => this.#send(query, send), send);
      }
      return query;
    };

    const nest: Method = (...values) => new Promise((resolve, reject) => {
      if (!this.#isOpen) {
        throw lateStatement();
      }

      const [name, body] = typeof values.at(-1) === "function"
        ? [values.slice(0, -1), values.at(-1) as Method] : [[], (nested: unknown) => (nested as Method)(...values)];
      const scope = async (nested: Method): Promise<unknown> => {
        try {
          const result = body(this.#postgresJs(nested));
          return await (Array.isArray(result) ? Promise.all(result) : result);
        } catch (error) {
          if (!this.#isOpen) {
            reject(error instanceof Error ? error : lateStatement());
            await forever();
          }
          throw error;
        }
      };

      this.#sent += 1;
      (savepoint(...name, scope) as Promise<unknown>).then(resolve, reject);
    });
    return Object.assign(fenced(sql), sql, { unsafe: fenced(unsafe), file: fenced(file), savepoint: nest });
  }

  #send(query: Query, send: Query["handler"]): void {
    // After this statement, postgres.js 3 would lend the connection to another caller at once.
    this.#isOpen &&= !ENDS_TRANSACTION.test(query.strings.join("?"));
    if (this.#isOpen) {
      this.#sent += 1;
      const { reject } = query;
      query.reject = (error) => {
        // A write to the closing socket, even a ROLLBACK, can keep postgres.js 3 from reconnecting.
        if (isConnectionLoss(error)) {
          [this.#isOpen, this.#isLost] = [false, true];
        }
        reject(error);
      };
      send(query);
    } else {
      query.reject(lateStatement());
    }
  }
}

/**
 * Call it after a failure in a transaction without a fence, before the framework rolls back. postgres.js 3 would write
 * ROLLBACK to a lost connection, which ends the process. It fails the transaction anyway when its socket closes.
 */
export async function abortUnfenced(tx: Handle, error: unknown): Promise<void> {
  const driver = (tx as { session?: { client?: object } }).session?.client ?? tx; // Drizzle's
  const cause = (error as Partial<Error> | undefined)?.cause; // Drizzle wraps the driver's error
  if (isPostgresJs3(driver) && isConnectionLoss(cause ?? error)) {
    await forever();
  }
}

function isPostgresJs3(driver: object): boolean {
  return has(driver, "unsafe") && !has(driver, "rollback");
}

function isConnectionLoss(error: unknown): boolean {
  const { severity, code = "" } = Object(error) as { severity?: string; code?: string };
  return severity === "FATAL" || SOCKET_ERRORS.includes(code);
}

/** When a callback settles, postgres.js 3 commits or rolls back whichever transaction its connection has by then. */
export function forever(): Promise<never> {
  return new Promise(() => undefined);
}

/** A shallow copy of the same class. */
export function copyWith<Instance extends object>(instance: Instance, members: object): Instance {
  return Object.assign(Object.create(Reflect.getPrototypeOf(instance)) as Instance, instance, members);
}

function lateStatement(): TransactionEnded {
  const message = "the handler's transaction has ended, so this statement was not sent: await all of the handler's work,"
    + " and leave COMMIT and ROLLBACK to the inbox";
  return Object.assign(new TransactionEnded(), { message });
}
