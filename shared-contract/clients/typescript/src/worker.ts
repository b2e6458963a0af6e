/**
 * Claims a subscription's requests, and runs each one's handler in a transaction that also finishes the request.
 *
 * A worker never holds two connections for one request, or one between claims, so it works with a pool of any size.
 */

import type { EventEmitter } from "node:events";
import { ambientTransactions } from "./ambient.js";
import { type Begin, runAlone, runGuarded } from "./guard.js";
import type { CheckOptions } from "./handler-check.js";
import { AlreadyInTransaction } from "./handler-errors.js";
import { setupHint } from "./hints.js";
import type { ReceivedEvent } from "./inbox.js";
import { diagnostics, evaluate, type Handle, has, sqlstate } from "./transactions.js";

/** The options of `Inbox.run`. */
export interface RunOptions {
  /** The most handlers that run at once. The default is 8. */
  concurrency?: number;
  /** An `AbortSignal` that stops the worker. Naming that type would fail in a project without Node's or the DOM's types. */
  signal?: { readonly aborted: boolean };
  /** Gets the worker's warnings, which never quote a payload. The default is `console`. */
  logger?: { warn(message: string): unknown };
}

/** What a worker shares with `Inbox.handle`. */
interface Consumer {
  contracts: string[];
  check(options: CheckOptions): Promise<void>;
  parse(body: Uint8Array): ReceivedEvent;
  apply(tx: Handle, event: ReceivedEvent): Promise<void>;
  isPermanentFailure(error: unknown): boolean;
}

type Request = [token: string, seconds: number, base64Body: string];

const CLAIM = `(SELECT coalesce(json_agg(json_build_array(token, seconds, encode(body, 'base64'))), '[]')
  FROM countersign.claim_requests($1::text, string_to_array($2::text, ','), $3::text::integer))`;
/** `evaluate` needs a value, which the function does not return. */
const FAIL = "(countersign.fail_request($1::text::uuid, $2::text::boolean, $3::text) IS NULL)";
const WITHDRAWN = "CS022";
const MAX_ERROR_CHARACTERS = 512;
const [SHORTEST_SLEEP_MILLIS, LONGEST_SLEEP_MILLIS, LONGEST_BACKOFF_MILLIS] = [1, 100, 2000];
/** ROLLBACK should precede the server's timeout, because a write to a closing socket can keep postgres.js 3 from reconnecting. */
const DEADLINE_MARGIN_MILLIS = 100;
/** `setTimeout` fires at once for a longer delay. */
const LONGEST_TIMER_MILLIS = 2 ** 31 - 1;

export class Worker {
  readonly #running = new Set<Promise<void>>();
  #ambient: Begin | undefined;
  #activeAt = performance.now();
  #retryAt = 0;
  #failures = 0;
  #wake = (): void => undefined;

  constructor(
    private readonly subscription: string, private readonly database: object, private readonly options: RunOptions,
    private readonly consumer: Consumer,
  ) {}

  async run(): Promise<void> {
    const { concurrency = 8, signal } = this.options;
    if (!Number.isInteger(concurrency) || concurrency < 1) {
      throw new RangeError("concurrency must be a whole number of at least 1");
    }

    const driver = (this.database as { session?: { client?: object } }).session?.client ?? this.database; // Drizzle's
    if (has(driver, "setTypeParser")) {
      throw new TypeError("a worker needs a pool, because it replaces lost connections and runs several transactions at once; pass a pg.Pool");
    }
    this.#ambient = await ambientTransactions(this.database);

    // Without a listener, the loss of an idle connection ends the process.
    const pool = "totalCount" in driver ? (driver as unknown as EventEmitter) : undefined;
    const onError = (error: unknown): void => this.#warn(`lost an idle connection: ${String(error)}`);
    pool?.on("error", onError);

    try {
      await this.consumer.check({ evaluate: (expression, values) => this.#evaluate(expression, values), warn: (message) => this.#warn(message) });

      while (!signal?.aborted) {
        const { promise: woken, resolve: wake } = Promise.withResolvers<void>();
        this.#wake = wake;
        (await this.#claim(concurrency - this.#running.size)).forEach((request) => this.#start(request));

        const millis = Math.min(Math.max((performance.now() - this.#activeAt) / 4, SHORTEST_SLEEP_MILLIS), LONGEST_SLEEP_MILLIS);
        const timer = setTimeout(this.#wake, millis);
        await woken;
        clearTimeout(timer);
      }
    } finally {
      await Promise.all(this.#running);
      pool?.off("error", onError);
    }
  }

  /** Throws only an error that no retry can fix. */
  async #claim(most: number): Promise<Request[]> {
    if (most === 0 || performance.now() < this.#retryAt) {
      return [];
    }

    try {
      const answer = await this.#evaluate(CLAIM, [this.subscription, this.consumer.contracts.join(), most]);
      this.#failures = 0;
      return JSON.parse(answer) as Request[];
    } catch (error) {
      if (error instanceof TypeError || error instanceof AlreadyInTransaction || setupHint(sqlstate(error), CLAIM)) {
        throw error;
      }
      this.#retryAt = performance.now() + Math.min(++this.#failures * LONGEST_SLEEP_MILLIS, LONGEST_BACKOFF_MILLIS);
      this.#warn(`cannot claim requests, and will try again: ${describe(error)}`);
      return [];
    }
  }

  /** Takes a slot until the request has ended or its deadline has passed. */
  #start([token, seconds, body]: Request): void {
    const millis = Math.max(seconds * 1000 - DEADLINE_MARGIN_MILLIS, seconds * 500);
    const { promise: deadline, resolve: expire } = Promise.withResolvers<void>();
    const timer = setTimeout(expire, Math.min(millis, LONGEST_TIMER_MILLIS));
    const slot = Promise.race([this.#work(token, Buffer.from(body, "base64"), deadline), deadline]).finally(() => {
      clearTimeout(timer);
      this.#running.delete(slot);
      this.#activeAt = performance.now();
      this.#wake();
    });

    this.#running.add(slot);
    this.#activeAt = performance.now();
  }

  async #work(token: string, body: Buffer, deadline: Promise<void>): Promise<void> {
    let [subject, isOverdue] = ["an event", false];
    const overdue = deadline.then(() => {
      isOverdue = true;
      this.#warn(`${subject} exceeded the subscription's timeout; ending its transaction`);
      throw new Error("the handler exceeded the subscription's timeout");
    });
    overdue.catch(() => undefined); // the handler may not have started

    try {
      const event = this.consumer.parse(body);
      subject = `event ${JSON.stringify(event.id)}`;

      // The token is a UUID from the database. Without parameters, the steps can share a message with the guard.
      const step = (name: string): string => `SELECT countersign.${name}_request('${token}')::text AS id`;
      // If the deadline comes first, the guard treats it as the handler's failure, and rejects its later statements.
      const apply = (tx: Handle): Promise<boolean> => Promise.race([overdue, this.consumer.apply(tx, event)]).then(() => true);
      await runGuarded(this.database, apply, { ambient: this.#ambient, steps: { first: step("start"), last: step("finish") } });
    } catch (error) {
      if (!isOverdue) { // `serve` counts a timeout
        await this.#fail(token, subject, error);
      }
    }
  }

  /** Logs the error without its message, which may quote the payload, and records it for `serve`. */
  async #fail(token: string, subject: string, error: unknown): Promise<void> {
    if (sqlstate(error) === WITHDRAWN) {
      return this.#warn(`${subject} was rolled back, because its request expired or was withdrawn`);
    }

    try {
      const frames = String((error as Partial<Error> | undefined)?.stack).match(/\n {4}at .*/g) ?? [];
      this.#warn(`${subject} failed with ${kind(error)}${frames.join("")}`);

      const text = describe(error).slice(0, MAX_ERROR_CHARACTERS).replaceAll(/[\0\p{Surrogate}]/gu, "\ufffd");
      await this.#evaluate(FAIL, [token, String(this.consumer.isPermanentFailure(error)), text]);
    } catch (cause) {
      this.#warn(`${subject} will be retried after its timeout, because recording its failure threw ${kind(cause)}`);
    }
  }

  #evaluate(expression: string, values: unknown[]): Promise<string> {
    return runAlone(this.database, this.#ambient, (transaction) => evaluate(transaction, expression, values));
  }

  #warn(message: string): void {
    (this.options.logger ?? console).warn(`countersign worker ${this.subscription}: ${message}`);
  }
}

/** The error as text. The server's message comes first if a framework has left it out, as Drizzle does. */
function describe(error: unknown): string {
  const [text, { message = "" }] = [String(error), diagnostics(error)];
  return text.includes(message) ? text : `${message}: ${text}`;
}

function kind(error: unknown): string {
  const state = sqlstate(error);
  return `${(error as object | undefined)?.constructor?.name ?? typeof error}${state ? ` (SQLSTATE ${state})` : ""}`;
}
