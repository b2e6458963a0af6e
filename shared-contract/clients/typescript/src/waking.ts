/** Lets an idle worker wait for the notification of an offer, on a pool of pg. */

import type { EventEmitter } from "node:events";
import type { PgClient } from "./guard.js";
import type { Evaluate, WorkerDatabase } from "./worker-database.js";

const LISTEN = "countersign.listen_for_requests($1::text, $2::text::bigint)";
/** A notification is only a hint, so an idle worker also claims this often. */
const LONGEST_WAIT_MILLIS = 1000;

interface Pool {
  options?: { max?: number };
  totalCount: number;
  idleCount: number;
}

/** pg-native's client has no `processID`. */
type Client = PgClient & EventEmitter & { processID?: number | null };

/** Starts the requests that it claims, and returns whether there were any. */
type Claim = (evaluate: Evaluate) => Promise<boolean>;

export class Waker {
  readonly #pool: Pool;
  readonly #mostConnections: number;
  #isPossible: boolean;
  #wake = (): void => undefined;

  constructor(private readonly subscription: string, pool: object, private readonly database: WorkerDatabase) {
    this.#pool = pool as Pool;
    this.#mostConnections = this.#pool.options?.max ?? 1;
    this.#isPossible = this.#mostConnections > 1;
  }

  /**
   * Listens, claims once more, and waits if that found nothing. Returns false if the worker must poll. The connection
   * then no longer listens, or is closed.
   */
  async claimOrWait(claim: Claim): Promise<boolean> {
    if (!this.#isPossible) {
      return false;
    }

    return this.database.borrow(this.#pool, LONGEST_WAIT_MILLIS, async (client, evaluate) => {
      // The pool's last connection is left to the application and to other workers.
      if (this.#pool.totalCount - this.#pool.idleCount >= this.#mostConnections) {
        return false;
      }

      const channel = await evaluate(LISTEN, [this.subscription, (client as Client).processID ?? 0]);
      this.#isPossible = channel !== "";
      if (this.#isPossible) {
        await this.#waitUnless(() => claim(evaluate), client as Client, channel);
        await client.query(`UNLISTEN ${channel}`);
      }
      return this.#isPossible;
    });
  }

  /** Ends the current wait. */
  interrupt(): void {
    this.#wake();
  }

  async #waitUnless(hasClaimed: () => Promise<boolean>, client: Client, channel: string): Promise<void> {
    const { promise: woken, resolve: wake } = Promise.withResolvers<void>();
    const onNotification = (message: { channel: string }): unknown => message.channel === channel && wake();
    const timer = setTimeout(wake, LONGEST_WAIT_MILLIS);
    this.#wake = wake;
    client.on("notification", onNotification).on("error", wake);

    try {
      if (!await hasClaimed()) {
        await woken;
      }
    } finally {
      clearTimeout(timer);
      client.off("notification", onNotification).off("error", wake);
    }
  }
}
