/** Runs a claimed request's handler, and records its success: in the handler's transaction, or after a handler without one. */

import { setTimeout as sleep } from "node:timers/promises";
import { attempt, Failure } from "./failure.js";
import type { Signal } from "./handlers.js";
import type { ReceivedEvent } from "./inbox.js";
import type { Pace } from "./pace.js";
import { evaluate, type Handle, sqlstate, transactionOf } from "./transactions.js";
import { Overdue, type WorkerDatabase } from "./worker-database.js";

export const WITHDRAWN = "CS022";
const READ = "coalesce((SELECT json_build_array(headers, encode(body, 'base64'))::text FROM countersign.read_request($1::text::uuid)), '')";
const COMPLETE = "countersign.complete_request($1::text::uuid)";

/** A claim lapses after 15 seconds outside a transaction. */
const [SHORTEST_WAIT_MILLIS, LONGEST_WAIT_MILLIS] = [1000, 10_000];
/** ROLLBACK should precede the server's timeout, because a write to a closing socket can keep postgres.js 3 from reconnecting. */
const DEADLINE_MARGIN_MILLIS = 100;
/** The time that a cancelled handler outside a transaction has to end. */
const GRACE_MILLIS = 2000;
const RECORDING_RETRY_MILLIS = 250;
/** `setTimeout` fires at once for a longer delay. */
const LONGEST_TIMER_MILLIS = 2 ** 31 - 1;

/** The headers are a JSON object. */
export type Content = [headers: string, base64Body: string];

/** The content is null if it was too large for the claim. */
export type Claim = [token: string, seconds: number, ...content: Content | [null, null]];

/** What a request shares with `Inbox.handle`. */
export interface Applier {
  hasOutsideHandler: boolean;
  parse(body: Uint8Array, headers: Record<string, string>): ReceivedEvent;
  runsOutside(event: ReceivedEvent): boolean;
  /** `tx` is undefined for a handler outside a transaction. */
  apply(tx: Handle | undefined, event: ReceivedEvent, signal: Signal): Promise<void>;
}

/** One claimed attempt to apply an event. */
export class Request {
  readonly token: string;
  event: ReceivedEvent | undefined;
  hasStarted = false;
  /** Its handler runs outside a transaction, so its claim must be renewed. */
  isOutside = false;
  /** That handler has returned normally. */
  hasReturned = false;
  isOverdue = false;
  isCancelled = false;

  readonly #startBy: number;
  readonly #deadline: number;
  readonly #abort = new AbortController();
  /** It rejects when the worker stops waiting for the handler. */
  readonly #abandoned = Promise.withResolvers<never>();
  #content: Content | undefined;
  #timer: NodeJS.Timeout | undefined;
  #hasEnded = false;

  /** Each of the worker's `failures` in a row gives a slow database more time to begin the transaction. */
  constructor(
    [token, seconds, ...content]: Claim, { claimedAt, failures }: { claimedAt: number; failures: number },
    private readonly applier: Applier, private readonly pace: Pace,
  ) {
    const millis = seconds * 1000;
    this.token = token;
    this.#content = content[0] === null ? undefined : content;
    this.#startBy = claimedAt + Math.min(Math.max(millis / 4, SHORTEST_WAIT_MILLIS) * (1 + failures), LONGEST_WAIT_MILLIS);
    this.#deadline = claimedAt + Math.max(millis - DEADLINE_MARGIN_MILLIS, millis / 2);
    this.#abandoned.promise.catch(() => undefined); // it may reject while nothing waits for it
  }

  /** Resolves when the handler's outcome is known or the request is overdue. It never rejects. */
  async run(database: WorkerDatabase): Promise<Failure | undefined> {
    this.#expireAt(this.#startBy, "its transaction did not begin in time");
    try {
      await (this.applier.hasOutsideHandler && await this.#needsNoTransaction(database)
        ? this.#runOutside(database)
        : database.transact(this.token, this.#abandoned.promise, (tx) => this.#runIn(tx), () => this.isCancelled));
      return undefined;
    } catch (error) {
      return new Failure(error);
    } finally {
      this.#hasEnded = true;
      clearTimeout(this.#timer);
    }
  }

  /** Aborts the handler's signal. A transaction is rolled back at once, whereas a handler without one has a moment to end. */
  cancel(): void {
    if (this.isCancelled || this.isOverdue || this.#hasEnded) {
      return;
    }
    this.isCancelled = true;

    const reason = new DOMException("the worker is stopping", "AbortError");
    if (this.isOutside) {
      this.#expireAt(Math.min(performance.now() + GRACE_MILLIS, this.#deadline), "the handler ignored its cancellation");
    } else {
      clearTimeout(this.#timer);
      this.#abandoned.reject(reason);
    }
    this.#abort.abort(reason);
  }

  /** Evaluates an expression of the token and `values`. Outside a transaction it retries, so that a short outage does not run the handler again. */
  async record(database: WorkerDatabase, expression: string, ...values: unknown[]): Promise<void> {
    for (;;) {
      try {
        await database.evaluate(expression, [this.token, ...values]);
        return;
      } catch (error) {
        if (!this.isOutside || performance.now() > this.#deadline || database.isClosed || sqlstate(error) === WITHDRAWN) {
          throw error;
        }
      }
      await sleep(RECORDING_RETRY_MILLIS);
    }
  }

  async #needsNoTransaction(database: WorkerDatabase): Promise<boolean> {
    const content = this.#content ?? this.#keep(await Promise.race([this.#abandoned.promise, database.evaluate(READ, [this.token])]));
    this.event = attempt(() => parseContent(content, this.applier)); // a failure repeats in the transaction, where it counts
    return this.event !== undefined && this.applier.runsOutside(this.event);
  }

  async #runIn(tx: Handle): Promise<boolean> {
    this.#start();
    this.pace.start(this);

    // If the deadline comes first, the guard treats it as the handler's failure, and rejects its later statements.
    await Promise.race([this.#abandoned.promise, this.#apply(tx)]);
    return true;
  }

  async #apply(tx: Handle): Promise<void> {
    const content = this.#content ?? this.#keep(await evaluate({ ...transactionOf(tx), probe: false }, READ, [this.token]));
    await this.applier.apply(tx, this.event ??= parseContent(content, this.applier), this.#abort.signal);
  }

  async #runOutside(database: WorkerDatabase): Promise<void> {
    this.#start();
    this.isOutside = true;
    this.pace.startOutside(this);

    await Promise.race([this.#abandoned.promise, this.applier.apply(undefined, this.event!, this.#abort.signal)]);
    this.hasReturned = true;
    await this.record(database, COMPLETE);
  }

  #start(): void {
    if (this.isOverdue || this.isCancelled || performance.now() > this.#startBy) {
      throw new Overdue("its transaction began too late");
    }
    this.hasStarted = true;
    this.#expireAt(this.#deadline, "the handler exceeded the subscription's timeout");
  }

  /** Takes the answer to `READ`. */
  #keep(answer: string): Content {
    if (!answer) {
      throw Object.assign(new Error("the request ended before its body was read"), { code: WITHDRAWN });
    }
    return (this.#content = JSON.parse(answer) as Content);
  }

  #expireAt(moment: number, problem: string): void {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => {
      this.isOverdue = true;
      this.#abandoned.reject(new Overdue(problem));
      this.#abort.abort(new DOMException(problem, "TimeoutError"));
    }, Math.min(Math.max(moment - performance.now(), 0), LONGEST_TIMER_MILLIS));
  }
}

export function parseContent([headers, body]: Content, applier: Pick<Applier, "parse">): ReceivedEvent {
  return applier.parse(Buffer.from(body, "base64"), JSON.parse(headers) as Record<string, string>);
}
