/** The errors with which a handler decides what happens to its event. */

import { recognizeAcrossCopies } from "./copies.js";

/** The limit ends a cycle of causes. */
const MOST_CAUSES = 64;

/**
 * Throw it to get the event again after a delay. Only the event's aggregate waits, and no attempt is used up.
 *
 * A worker's delay is limited to between one second and 30 days. Outside a worker, it is a temporary failure.
 */
export class RetryLater extends Error {
  static { recognizeAcrossCopies(this, "RetryLater"); }

  override readonly name = "RetryLater";
  readonly seconds: number;

  constructor(delay: { seconds: number }, options?: { cause?: unknown }) {
    if (typeof delay?.seconds !== "number" || Number.isNaN(delay.seconds)) {
      throw new TypeError("RetryLater needs a number of seconds, as in new RetryLater({ seconds: 600 })", options);
    }

    super(`the handler asked for a retry in ${delay.seconds} seconds`, options);
    this.seconds = delay.seconds;
  }
}

/**
 * Throw it to give up on the event. A worker's event is held or dead-lettered after this run. Outside a worker, it is a
 * permanent failure. The reason is stored for an operator, and never logged.
 */
export class Reject extends Error {
  static { recognizeAcrossCopies(this, "Reject", { hasOwnMessage: false }); }

  override readonly name = "Reject";

  constructor(reason: string, options?: { cause?: unknown }) {
    super(reason, options);
  }
}

/** The outermost decision among an error and its chain of `cause`. */
export function decisionIn(error: unknown): RetryLater | Reject | undefined {
  try {
    for (let depth = 0; error && depth < MOST_CAUSES; depth++, error = (error as Error).cause) {
      if (error instanceof RetryLater || error instanceof Reject) {
        return error;
      }
    }
  } catch {
    // A thrown value may throw whenever it is read.
  }
  return undefined;
}
