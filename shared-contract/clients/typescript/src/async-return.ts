/**
 * Keeps an `async` handler's `return` from running a builder again.
 *
 * JavaScript calls the `then` method of a returned builder, exactly as for `await`, which must still run it. The two
 * differ only in the promise that the call resolves, and only a promise hook reveals that.
 */

import v8 from "node:v8";
import type { Method } from "./stand-in.js";

/** The result of an `async` handler that returned a builder. It has no `then`, so it does not run the builder. */
export class ReturnedBuilder {
  constructor(readonly builder: object) {}
}

/** The promises that handlers have returned. */
export const handlerPromises = new WeakSet<object>();

const intercepted = new WeakSet<object>();
/** The running microtask, while the hook is on. */
let job: { promise: object } | undefined;
let watchers = 0;
let stopHook: (() => void) | undefined;

/** From now on, a handler's promise that is resolved with this builder gets a `ReturnedBuilder`. */
export function interceptReturn(builder: object): void {
  const then = Reflect.get(builder, "then") as Method | undefined;
  if (typeof then !== "function" || intercepted.has(builder)) {
    return;
  }

  intercepted.add(builder);
  Reflect.defineProperty(builder, "then", {
    configurable: true,
    // `return` and `await` read `then` at once, and call it in a microtask of its own.
    get(): Method {
      watchNextJobs();
      const readIn = job;
      return (...callbacks) => job && job !== readIn && handlerPromises.has(job.promise)
        ? (callbacks[0] as Method)(new ReturnedBuilder(builder))
        : then.apply(builder, callbacks);
    },
  });
}

/** A hook slows down every promise, so it stays on only until the microtasks that the caller queues have run. */
function watchNextJobs(): void {
  if (watchers++ === 0) {
    stopHook = v8.promiseHooks.onBefore((promise) => (job = { promise })) as () => void;
  }

  void Promise.resolve().then().then(() => {
    if (--watchers === 0) {
      stopHook?.();
      job = undefined;
    }
  });
}
