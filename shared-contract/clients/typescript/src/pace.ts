/**
 * Decides how many requests a worker may claim, so that each starts at once.
 *
 * A claim's time limit also runs while it waits for a connection or for a blocked event loop, and a worker knows neither
 * its pool's size nor its handlers. So it holds only as many requests as it has had connections at one time: its window.
 * It claims one beyond that only when no request is waiting, because that one can take the claim's own connection.
 * A request whose handler runs outside a transaction takes no place in the window. Such handlers may still block the event
 * loop, so their number grows over a moment: the worker pauses after each, ever more briefly.
 */

/** A handler that has run for this long without blocking the event loop is taken to be waiting for I/O. */
const SETTLING_MILLIS = 50;
const BLOCKED_MILLIS = 400;

export class Pace {
  /** Each request, with the time of its claim. */
  readonly #held = new Map<object, number>();
  readonly #waiting = new Set<object>();
  readonly #outside = new Set<object>();
  readonly #connections = new Map<object, object>();
  #window = 1;
  #isCautious = true;
  #resetAt = 0;
  #startedAt = 0;
  #outsideStarts = 0;
  #pausedUntil = 0;
  #tickedAt = performance.now();

  constructor(private readonly concurrency: number) {}

  get isIdle(): boolean {
    return this.#held.size + this.#outside.size === 0;
  }

  /** Forgets the window, which then grows slowly until a request has ended without blocking the event loop. */
  reset(): void {
    this.#window = 1;
    this.#isCautious = true;
    this.#resetAt = this.#startedAt = performance.now();
    this.#outsideStarts = 0;
    this.#pausedUntil = this.#resetAt + SETTLING_MILLIS;
  }

  /** Call it ten times a second or more. A longer gap shows that the event loop was blocked. */
  tick(): void {
    if (performance.now() - this.#tickedAt > BLOCKED_MILLIS) {
      this.reset();
    }
    this.#tickedAt = performance.now();
  }

  /** The number of requests to claim now. */
  room(): number {
    this.tick();
    if (this.#outside.size > 0 && performance.now() < this.#pausedUntil) {
      return 0;
    }
    if (this.#held.size < this.#window) {
      return this.#window - this.#held.size;
    }
    if (this.#held.size >= this.concurrency) {
      return 0;
    }

    const haveStarted = this.#waiting.size === 0;
    return Number(this.#isCautious
      ? haveStarted && performance.now() > this.#startedAt + SETTLING_MILLIS
      : haveStarted || this.#connections.size >= this.#held.size);
  }

  /** Two loans of the same connection count once, because the earlier one has given it back. */
  borrow(loan: object, connection: object): void {
    this.#connections.set(loan, connection);
    // The calls that renew claims and record outcomes must not undo a reset.
    const most = Math.min(this.#held.size + this.#outsideStarts + 1, this.concurrency);
    if (this.#window < most) {
      this.#window = Math.max(this.#window, Math.min(new Set(this.#connections.values()).size, most));
    }
  }

  giveBack(loan: object): void {
    this.#connections.delete(loan);
  }

  hold(request: object): void {
    this.#held.set(request, performance.now());
    this.#waiting.add(request);
  }

  /** The request's handler is about to run in its transaction. */
  start(request: object): void {
    this.#startedAt = performance.now();
    this.#waiting.delete(request);
  }

  startOutside(request: object): void {
    this.#held.delete(request);
    this.#waiting.delete(request);
    this.#outside.add(request);
    this.#pausedUntil = performance.now() + SETTLING_MILLIS / ++this.#outsideStarts;
  }

  free(request: object): void {
    this.#isCautious &&= (this.#held.get(request) ?? -Infinity) < this.#resetAt;
    this.#held.delete(request);
    this.#waiting.delete(request);
    this.#outside.delete(request);
  }
}
