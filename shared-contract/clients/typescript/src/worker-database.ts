/** A worker's use of its pool. Its own statements run at READ COMMITTED, and have a deadline. */

import { setTimeout as sleep } from "node:timers/promises";
import { type Begin, type PgClient, runAlone, runAloneOn, runGuarded, withClient } from "./guard.js";
import { Loan, LOAN_MARK } from "./loan.js";
import type { Pace } from "./pace.js";
import { evaluate, type Handle } from "./transactions.js";

const CALL_MILLIS = 10_000;
/** After one silent connection, the pool probably has more. For a while, each costs only the shorter limit. */
const [SHORT_CALL_MILLIS, SUSPICION_MILLIS] = [2000, 30_000];
/** The last part of a limit has a timer of its own, so that an answer that came while the event loop was blocked is read. */
const LAST_MILLIS = 200;
/** The time that a failed or abandoned transaction has to end by itself. */
const GRACE_MILLIS = 5000;
/** The same for a transaction that a stopping worker has cancelled. */
const CANCELLED_GRACE_MILLIS = 1000;

/** A statement or a handler has passed its deadline. */
export class Overdue extends Error {
  override readonly name = "Overdue";
}

/** `WorkerDatabase.evaluate` on a borrowed client. */
export type Evaluate = (expression: string, values: unknown[]) => Promise<string>;

interface CallOptions {
  /** The statement is repeated soon in any case, so a shorter deadline loses little. */
  isPoll?: boolean;
  /** Called when the statement has a connection, just before it is sent. */
  connected?: () => void;
}

export class WorkerDatabase {
  /** Each ends the wait for one statement in flight. */
  readonly #calls = new Set<() => void>();
  #isClosed = false;
  #setsIsolation = false;
  #suspiciousUntil = -Infinity;

  constructor(
    private readonly database: object, private readonly ambient: Begin | undefined, private readonly pace: Pace,
    private readonly warn: (message: string) => void,
  ) {}

  get isClosed(): boolean {
    return this.#isClosed;
  }

  /** Returns an SQL expression's value as text, with "" for null, from a transaction of its own. It may throw `Overdue`. */
  async evaluate(expression: string, values: unknown[], { isPoll, connected }: CallOptions = {}): Promise<string> {
    return this.#atReadCommitted(expression, (guarded, setsIsolation) =>
      this.#within(isPoll ? this.#pollMillis : CALL_MILLIS, (isOverdue) =>
        runAlone(this.database, { ambient: this.ambient, setsIsolation }, async (transaction) => {
          if (isOverdue()) {
            return ""; // nobody would run the requests that it claims
          }
          connected?.();
          return evaluate(transaction, guarded, values);
        })));
  }

  /** Lends one client of a pool of pg, for the time of a poll and `extraMillis`. A failure destroys the client. */
  borrow(pool: object, extraMillis: number, use: (client: PgClient, evaluate: Evaluate) => Promise<boolean>): Promise<boolean> {
    const evaluateOn = (client: PgClient): Evaluate => (expression, values) =>
      this.#atReadCommitted(expression, (guarded, setsIsolation) =>
        runAloneOn(client, setsIsolation, (transaction) => evaluate(transaction, guarded, values)));

    return this.#within(this.#pollMillis + extraMillis, (isOverdue) =>
      withClient(pool, async (client) => !isOverdue() && use(client, evaluateOn(client))));
  }

  /**
   * Runs `body` in a request's transaction. It stops waiting for that when `abandoned` rejects. If the request
   * `isCancelled`, the transaction has ended, or its connection is closed, by the time this method rejects.
   */
  async transact(token: string, abandoned: Promise<never>, body: (tx: Handle) => Promise<boolean>, isCancelled: () => boolean): Promise<void> {
    // The token is a UUID from the database. Without parameters, the steps can share a message with the guard.
    const step = (name: string): string => `SELECT countersign.${name}_request('${token}')::text AS id`;
    const options = { ambient: this.ambient, steps: { first: step("start"), last: step("finish") } };

    const loan = new Loan(this.pace);
    const transaction = loan.run(() => runGuarded(this.database, body, options));
    try {
      await Promise.race([transaction, abandoned]);
    } catch (error) {
      if (isCancelled()) {
        await Promise.race([transaction.catch(() => undefined), sleep(CANCELLED_GRACE_MILLIS, undefined, { ref: false })]);
        loan.discard();
      }
      this.#discardLater(loan);
      throw error;
    }
  }

  /** Makes the statements in flight, and all later ones, throw `Overdue`. */
  close(): void {
    this.#isClosed = true;
    this.#calls.forEach((expire) => expire());
  }

  get #pollMillis(): number {
    return performance.now() < this.#suspiciousUntil ? SHORT_CALL_MILLIS : CALL_MILLIS;
  }

  /** `run` evaluates the guarded expression. It is called again, to set the isolation level, if the default is another one. */
  async #atReadCommitted(expression: string, run: (guarded: string, setsIsolation: boolean) => Promise<string>): Promise<string> {
    const guarded = `${LOAN_MARK} (CASE WHEN pg_catalog.current_setting('transaction_isolation') = 'read committed'
      THEN '=' || coalesce(${expression}::text, '') ELSE '' END)`;
    const setsIsolation = this.#setsIsolation;

    const answer = await run(guarded, setsIsolation);
    if (answer || setsIsolation) {
      return answer.slice(1);
    }

    this.#setsIsolation = true;
    return this.#atReadCommitted(expression, run);
  }

  async #within<Result>(millis: number, work: (isOverdue: () => boolean) => Promise<Result>): Promise<Result> {
    if (this.#isClosed) {
      throw new Overdue("the worker has stopped");
    }

    const loan = new Loan(this.pace);
    const { promise: overdue, reject } = Promise.withResolvers<never>();
    let isOverdue = false;

    const expire = (): void => {
      isOverdue = true;
      const isSilent = loan.discard();
      if (isSilent && millis >= CALL_MILLIS) {
        this.#suspiciousUntil = performance.now() + SUSPICION_MILLIS;
      }
      reject(new Overdue(`${isSilent ? "the database did not answer" : "no connection was available"} in time`));
    };
    let timer = setTimeout(() => (timer = setTimeout(expire, LAST_MILLIS)), millis - LAST_MILLIS);
    this.#calls.add(expire);

    try {
      return await Promise.race([loan.run(() => work(() => isOverdue)), overdue]);
    } catch (error) {
      this.#discardLater(loan);
      throw error;
    } finally {
      clearTimeout(timer);
      this.#calls.delete(expire);
    }
  }

  #discardLater(loan: Loan): void {
    setTimeout(() => loan.discard() && this.warn("closed a connection that did not answer"), GRACE_MILLIS).unref();
  }
}
