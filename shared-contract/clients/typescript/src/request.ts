/** Runs a claimed request's handler in a transaction that also finishes the request. */

import { Failure } from "./failure.js";
import type { ReceivedEvent } from "./inbox.js";
import type { Pace } from "./pace.js";
import { evaluate, type Handle, transactionOf } from "./transactions.js";
import { Overdue, type WorkerDatabase } from "./worker-database.js";

export const WITHDRAWN = "CS022";
const READ = "coalesce((SELECT encode(body, 'base64') FROM countersign.read_request($1::text::uuid)), '')";
/** A claim lapses after 15 seconds outside a transaction. */
const [SHORTEST_WAIT_MILLIS, LONGEST_WAIT_MILLIS] = [1000, 10_000];
/** ROLLBACK should precede the server's timeout, because a write to a closing socket can keep postgres.js 3 from reconnecting. */
const DEADLINE_MARGIN_MILLIS = 100;
/** `setTimeout` fires at once for a longer delay. */
const LONGEST_TIMER_MILLIS = 2 ** 31 - 1;

/** The body is null if it was too large for the claim. */
export type Claim = [token: string, seconds: number, base64Body: string | null];

/** What a request shares with `Inbox.handle`. */
export interface Applier {
  parse(body: Uint8Array): ReceivedEvent;
  apply(tx: Handle, event: ReceivedEvent): Promise<void>;
}

/** One claimed attempt to apply an event. */
export class Request {
  readonly token: string;
  subject = "an event";
  hasStarted = false;
  isOverdue = false;

  readonly #body: string | null;
  readonly #startBy: number;
  readonly #deadline: number;
  readonly #overdue = Promise.withResolvers<never>();
  #timer: NodeJS.Timeout | undefined;

  /** Each of the worker's `failures` in a row gives a slow database more time to begin the transaction. */
  constructor(
    [token, seconds, body]: Claim, { claimedAt, failures }: { claimedAt: number; failures: number },
    private readonly applier: Applier, private readonly pace: Pace,
  ) {
    const millis = seconds * 1000;
    this.token = token;
    this.#body = body;
    this.#startBy = claimedAt + Math.min(Math.max(millis / 4, SHORTEST_WAIT_MILLIS) * (1 + failures), LONGEST_WAIT_MILLIS);
    this.#deadline = claimedAt + Math.max(millis - DEADLINE_MARGIN_MILLIS, millis / 2);
  }

  /** Resolves when the transaction has ended or the request is overdue. It never rejects. */
  async run(database: WorkerDatabase): Promise<Failure | undefined> {
    this.#expireAt(this.#startBy, "its transaction did not begin in time");
    try {
      await database.transact(this.token, this.#overdue.promise, (tx) => this.#start(tx));
      return undefined;
    } catch (error) {
      return new Failure(error);
    } finally {
      clearTimeout(this.#timer);
    }
  }

  async #start(tx: Handle): Promise<boolean> {
    if (this.isOverdue || performance.now() > this.#startBy) {
      throw new Overdue("its transaction began too late");
    }
    this.hasStarted = true;
    this.#expireAt(this.#deadline, "the handler exceeded the subscription's timeout");

    this.pace.start(this);

    // If the deadline comes first, the guard treats it as the handler's failure, and rejects its later statements.
    await Promise.race([this.#overdue.promise, this.#apply(tx)]);
    return true;
  }

  async #apply(tx: Handle): Promise<void> {
    const body = this.#body ?? await evaluate({ ...transactionOf(tx), probe: false }, READ, [this.token]);
    if (!body) {
      throw Object.assign(new Error("the request ended before its body was read"), { code: WITHDRAWN });
    }

    const event = this.applier.parse(Buffer.from(body, "base64"));
    this.subject = `event ${JSON.stringify(event.id)}`;
    await this.applier.apply(tx, event);
  }

  #expireAt(moment: number, problem: string): void {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => {
      this.isOverdue = true;
      this.#overdue.reject(new Overdue(problem));
    }, Math.min(Math.max(moment - performance.now(), 0), LONGEST_TIMER_MILLIS));
  }
}
