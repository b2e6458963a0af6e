/** A worker's loop: it claims a subscription's requests, starts each, and reports their failures. */

import { randomUUID } from "node:crypto";
import type { EventEmitter } from "node:events";
import { ambientTransactions, defaultTransactionalDataSource } from "./ambient.js";
import { Reject, RetryLater } from "./decisions.js";
import { attempt, Failure, subjectOf } from "./failure.js";
import { nextTurn } from "./fence.js";
import { isPlainDrizzleOnPool } from "./guard.js";
import type { CheckOptions } from "./handler-check.js";
import { AlreadyInTransaction } from "./handler-errors.js";
import { setupHint } from "./hints.js";
import { Pace } from "./pace.js";
import { type Applier, type Claim, Request, WITHDRAWN } from "./request.js";
import { has } from "./transactions.js";
import { Waker } from "./waking.js";
import { Overdue, WorkerDatabase } from "./worker-database.js";

/** The options of `Inbox.run`. */
export interface RunOptions {
  /** The most handlers that run at once. The default is 8. */
  concurrency?: number;
  /** An `AbortSignal` that stops the worker. Naming that type would fail in a project without Node's or the DOM's types. */
  signal?: { readonly aborted: boolean };
  /** How long a stopping worker waits for its handlers before it cancels them. The default is 25. */
  stopSeconds?: number;
  /** Gets the worker's messages, which never quote a payload. Without `error`, `warn` gets them all. The default is `console`. */
  logger?: { warn(message: string): unknown; error?(message: string): unknown };
}

/** What a worker shares with `Inbox.handle`. */
interface Consumer extends Applier {
  contracts: string[];
  check(options: CheckOptions): Promise<void>;
  isPermanentFailure(error: unknown): boolean;
}

const CLAIM = `(SELECT coalesce(json_agg(json_build_array(token, seconds, headers, encode(body, 'base64'))), '[]')
  FROM countersign.take_requests($1::text, string_to_array($2::text, ','), $3::text::integer, $4::text::uuid[], $5::text::uuid))`;
const POSTPONE = "countersign.postpone_request($1::text::uuid, $2::text::float8)";
const REJECT = "countersign.reject_request($1::text::uuid, $2::text)";
const REPORT = "countersign.report_failure($1::text::uuid, $2::text::boolean, $3::text, $4::text)";
const RELEASE = "countersign.release_request($1::text::uuid)";
const CHECK = "countersign.check_worker($1::text, string_to_array($2::text, ','))";
const NO_REQUESTS = "[]";
const NO_SCHEMA: unknown[] = ["3F000", "42883"];

const [SHORTEST_SLEEP_MILLIS, LONGEST_SLEEP_MILLIS, LONGEST_BACKOFF_MILLIS, IDLE_AFTER_MILLIS] = [1, 100, 2000, 1000];
/** A new schema's contracts are published a moment after it appears. */
const [SCHEMA_WAIT_MILLIS, PUBLICATION_WAIT_MILLIS] = [60_000, 10_000];
const [FIRST_CHECK_MILLIS, CHECK_INTERVAL_MILLIS] = [3000, 60_000];
const RENEWAL_INTERVAL_MILLIS = 2000;
/** The time after the limit of a stop in which the cancelled handlers end, and their claims are given back. */
const CANCELLATION_MILLIS = 4000;

export class Worker {
  readonly #slots = new Map<Request, Promise<void>>();
  readonly #renewals = new Set<Promise<unknown>>();
  /** Lets `serve` keep this worker's claims alive while its transactions have all its connections. */
  readonly #id: string | undefined;
  readonly #concurrency: number;
  readonly #stopMillis: number;
  readonly #names: string[];
  readonly #pace: Pace;
  #database!: WorkerDatabase;
  #waker: Waker | undefined;
  #wake = (): void => undefined;

  #activeAt = performance.now();
  #checkAt = performance.now() + FIRST_CHECK_MILLIS;
  #retryAt = 0;
  #renewAt = 0;
  #cancelAt = Infinity;
  #publishedBy = 0;
  #schemaDeadline: number | undefined;
  #failures = 0;
  #hasConnected = false;
  #hasChecked = false;

  constructor(
    private readonly subscription: string, private readonly root: object, private readonly options: RunOptions,
    private readonly consumer: Consumer,
  ) {
    const { concurrency = 8, stopSeconds = 25 } = options;
    if (!Number.isInteger(concurrency) || concurrency < 1) {
      throw new RangeError("concurrency must be a whole number of at least 1");
    }
    if (typeof stopSeconds !== "number" || !(stopSeconds >= 0)) {
      throw new RangeError("stopSeconds must be a number of at least 0");
    }

    this.#id = consumer.hasOutsideHandler ? randomUUID() : undefined;
    this.#concurrency = concurrency;
    this.#stopMillis = stopSeconds * 1000;
    this.#names = [subscription, consumer.contracts.join()];
    this.#pace = new Pace(concurrency);
  }

  async run(): Promise<void> {
    const driver = (this.root as { session?: { client?: object } }).session?.client ?? this.root; // Drizzle's
    if (has(driver, "setTypeParser")) {
      throw new TypeError("a worker needs a pool, because it replaces lost connections and runs several transactions at once; pass a pg.Pool");
    }
    this.#database = new WorkerDatabase(this.root, await ambientTransactions(this.root), this.#pace, (message) => this.#log(message));
    await defaultTransactionalDataSource(); // it may load TypeORM, which must not take the first handler's time

    // Without these listeners, the loss of an idle or a new connection ends the process.
    const pool = "totalCount" in driver ? (driver as unknown as EventEmitter) : undefined;
    const onError = (error: unknown): void => this.#log(`lost an idle connection: ${String(error)}`);
    const onConnect = (client: EventEmitter): unknown => client.on("error", () => undefined); // the next query reports it
    pool?.on("error", onError).on("connect", onConnect);

    if (pool && (pool === this.root || isPlainDrizzleOnPool(this.root))) {
      this.#waker = new Waker(this.subscription, pool, this.#database);
    }
    const ticker = setInterval(() => this.#tick(), LONGEST_SLEEP_MILLIS);

    try {
      await this.#prepare();
      while (!this.options.signal?.aborted) {
        await this.#poll();
      }
    } finally {
      this.#beginStop();
      await Promise.all(this.#slots.values());
      await Promise.all(this.#renewals);
      clearInterval(ticker);
      pool?.off("error", onError).off("connect", onConnect);
    }
  }

  /** Does what must not wait for the loop, which may itself be waiting for the database. */
  #tick(): void {
    this.#pace.tick();
    if (this.options.signal?.aborted) {
      this.#beginStop();
      this.#waker?.interrupt();
    }

    const now = performance.now();
    if (now >= this.#renewAt) {
      this.#renewAt = now + RENEWAL_INTERVAL_MILLIS;
      this.#renew();
    }
    if (now >= this.#cancelAt) {
      this.#slots.forEach((_, request) => request.cancel());
    }
    if (now >= this.#cancelAt + CANCELLATION_MILLIS) {
      this.#database.close();
    }
  }

  #beginStop(): void {
    this.#cancelAt = Math.min(this.#cancelAt, performance.now() + this.#stopMillis);
  }

  /** Renews the claims of the handlers outside a transaction. It does not wait for the previous renewal, whose connection may be silent. */
  #renew(): void {
    const tokens = [...this.#slots.keys()].filter(({ isOutside }) => isOutside).map(({ token }) => token);
    if (tokens.length === 0) {
      return;
    }

    const renewal = this.#database.evaluate(CLAIM, [...this.#names, 0, `{${tokens.join()}}`, this.#id])
      // An overdue renewal is harmless if the worker's own transactions have all the connections.
      .catch((error: unknown) => error instanceof Overdue || this.#log(`cannot renew claims, and will try again: ${new Failure(error).text}`))
      .finally(() => this.#renewals.delete(renewal));
    this.#renewals.add(renewal);
  }

  /** Checks the handlers at once, which refuses a wrong schema even without a database, and again when that is ready. */
  async #prepare(): Promise<void> {
    const check = (): Promise<void> => this.consumer.check({
      evaluate: (expression, values) => this.#database.evaluate(expression, values), warn: (message) => this.#log(message),
    });
    await check();

    while (!this.options.signal?.aborted) {
      const problem = await this.#ask(CHECK, this.#names);
      if (problem === "" || (problem && performance.now() > this.#publishedBy)) {
        return check();
      }
      await new Promise((resolve) => setTimeout(resolve, LONGEST_SLEEP_MILLIS));
    }
  }

  async #poll(): Promise<void> {
    const { promise: woken, resolve: wake } = Promise.withResolvers<void>();
    this.#wake = wake;

    const answer = await this.#claim();
    const isIdle = this.#pace.isIdle && performance.now() - this.#activeAt > IDLE_AFTER_MILLIS;
    if (isIdle) {
      this.#pace.reset();
    }
    if (performance.now() > this.#checkAt && (isIdle || !this.#hasChecked)) {
      await this.#checkNames();
    }
    if (answer === NO_REQUESTS && await this.#awaitOffer()) {
      return;
    }

    const timer = setTimeout(wake, Math.min(Math.max((performance.now() - this.#activeAt) / 4, SHORTEST_SLEEP_MILLIS), LONGEST_SLEEP_MILLIS));
    await woken;
    clearTimeout(timer);
    await nextTurn(); // the requests that end in this turn share one claim
  }

  async #claim(): Promise<string | undefined> {
    let claimedAt = 0;
    const most = Math.min(this.#pace.room(), this.#concurrency - this.#slots.size);
    const answer = most > 0 ? await this.#ask(CLAIM, [...this.#names, most, "{}", this.#id], () => (claimedAt = performance.now())) : undefined;

    if (answer) {
      this.#endClaim(answer, claimedAt);
    }
    return answer;
  }

  /** Returns false if the worker must sleep before its next claim, because it could not wait. */
  async #awaitOffer(): Promise<boolean> {
    if (!this.#waker || this.#slots.size > 0 || this.options.signal?.aborted) {
      return false;
    }

    try {
      return await this.#waker.claimOrWait(async (evaluate) => {
        const claimedAt = performance.now();
        const answer = await evaluate(CLAIM, [...this.#names, 1, "{}", this.#id]);
        this.#endClaim(answer, claimedAt);
        return answer !== NO_REQUESTS;
      });
    } catch (error) {
      this.#tolerate(new Failure(error));
      return false;
    }
  }

  #endClaim(answer: string, claimedAt: number): void {
    if (answer === NO_REQUESTS) {
      this.#failures = 0;
    }

    const timing = { claimedAt, failures: this.#failures };
    (JSON.parse(answer) as Claim[]).forEach((claim) => this.#start(new Request(claim, timing, this.consumer, this.#pace)));
  }

  async #checkNames(): Promise<void> {
    const problem = await this.#ask(CHECK, this.#names);
    if (problem !== undefined) {
      this.#hasChecked = true;
      this.#checkAt = performance.now() + CHECK_INTERVAL_MILLIS;
    }
    if (problem) {
      this.#log(problem, "error");
    }
  }

  /** Returns nothing after a failure, and while it backs off from one. Throws only an error that no retry can fix. */
  async #ask(expression: string, values: unknown[], connected?: () => void): Promise<string | undefined> {
    if (performance.now() < this.#retryAt) {
      return undefined;
    }

    try {
      const answer = await this.#database.evaluate(expression, values, { isPoll: true, connected });
      this.#hasConnected = true;
      this.#schemaDeadline = undefined;
      return answer;
    } catch (error) {
      this.#tolerate(new Failure(error));
      return undefined;
    }
  }

  #tolerate({ error, state, text }: Failure): void {
    const [hint, now] = [setupHint(state, CLAIM), performance.now()];
    if (NO_SCHEMA.includes(state) && now < (this.#schemaDeadline ??= now + SCHEMA_WAIT_MILLIS)) {
      this.#publishedBy = now + PUBLICATION_WAIT_MILLIS;
      this.#retryAt = now + 1000;
      return this.#log(`waiting up to ${Math.round((this.#schemaDeadline - now) / 1000)} more seconds for the schema: ${hint}`);
    }

    // Once the database object has worked, these are passing errors of the driver or the pool.
    if (hint || (!this.#hasConnected && (error instanceof TypeError || error instanceof AlreadyInTransaction))) {
      throw error;
    }

    this.#backOff();
    this.#log(`cannot claim requests, and will try again: ${text}`);
  }

  #backOff(): void {
    this.#retryAt = performance.now() + Math.min(++this.#failures * LONGEST_SLEEP_MILLIS, LONGEST_BACKOFF_MILLIS);
  }

  /** Takes a slot until the request has ended and its failure is reported. */
  #start(request: Request): void {
    this.#pace.hold(request);
    this.#activeAt = performance.now();

    const slot = request.run(this.#database).then((failure) => this.#end(request, failure)).finally(() => {
      this.#slots.delete(request);
      this.#pace.free(request);
      this.#activeAt = performance.now();
      this.#wake();
    });
    this.#slots.set(request, slot);
  }

  /** Logs no message of the application's errors, which may quote the payload. */
  async #end(request: Request, failure: Failure | undefined): Promise<void> {
    const { hasStarted, isOverdue, isCancelled } = request;
    if (hasStarted) {
      this.#failures = 0;
    }
    if (!failure) {
      return;
    }

    const subject = subjectOf(request.event);
    if (request.hasReturned) {
      this.#log(`${subject} may run again, because its success could not be recorded: ${failure.text}`);
    } else if (failure.decision instanceof RetryLater) {
      await this.#report(request, POSTPONE, failure.decision.seconds);
    } else if (failure.decision instanceof Reject) {
      this.#log(`${subject} was rejected with ${failure.summary}${failure.frames}`);
      await this.#report(request, REJECT, failure.text);
    } else if (isCancelled && isOverdue) {
      this.#log(`${subject} is still running after its cancellation, and will be retried once its claim has expired; pass the handler's signal to its calls`);
    } else if (isCancelled) {
      this.#log(`giving back ${subject}, because its handler did not end within the limit of the stop`);
      await this.#report(request, RELEASE);
    } else if (failure.state === WITHDRAWN) {
      this.#log(`${subject} was rolled back, because its request expired or was withdrawn`);
    } else if (!hasStarted) {
      this.#log(`giving back an event whose handler could not start: ${failure.text}`);
      this.#pace.reset();
      this.#backOff();
      await this.#report(request, RELEASE);
    } else if (isOverdue) { // `serve` counts the timeout
      this.#log(`${subject} exceeded the subscription's timeout; ${request.isOutside ? "aborting its signal" : "ending its transaction"}`);
    } else {
      this.#log(`${subject} failed with ${failure.summary}${failure.frames}`);
      const isPermanent = attempt(() => this.consumer.isPermanentFailure(failure.error)) ?? false;
      await this.#report(request, REPORT, String(isPermanent), failure.text, failure.state);
    }
  }

  async #report(request: Request, expression: string, ...values: unknown[]): Promise<void> {
    try {
      await request.record(this.#database, expression, ...values);
    } catch (error) {
      this.#log(`${subjectOf(request.event)} will be retried once its claim has expired, because recording its outcome threw ${new Failure(error).summary}`);
    }
  }

  #log(message: string, level: "warn" | "error" = "warn"): void {
    const logger: RunOptions["logger"] = this.options.logger ?? console;
    logger[logger.error ? level : "warn"]!(`countersign worker ${this.subscription}: ${message}`);
  }
}
