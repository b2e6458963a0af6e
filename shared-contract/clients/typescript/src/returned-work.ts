/** Finishes the work that a handler returns, such as an array of queries. */

import { types } from "node:util";
import { handlerPromises, ReturnedBuilder } from "./async-return.js";
import { Builders, isBuilder, isObject } from "./builders.js";
import { own } from "./copies.js";
import { evaluate, type Handle, has, toBoolean, transactionOf } from "./transactions.js";

const NOT_RUN = "the handler returned a query or a function instead of running it, so nothing was committed:"
  + " execute and await it in the handler";
const MAY_HAVE_RUN = "the handler's result holds a query builder, and the inbox cannot tell whether it has run, so nothing"
  + " was committed: await it in the handler, and leave it out of the result";
const STILL_PENDING = "a handler returned a promise or query that is still pending after ten seconds, and its transaction stays"
  + " open until that settles; if the work is meant to outlive the transaction, do not return it";
const WARN_AFTER_MILLIS = 10_000;
const HAS_WRITTEN = `EXISTS (SELECT FROM pg_catalog.pg_locks JOIN pg_catalog.pg_class ON oid = relation
  WHERE pid = pg_catalog.pg_backend_pid() AND mode = 'RowExclusiveLock' AND relkind <> 'i' AND relname !~ '^inbox_receipt')`;

/** Calls the handler. Work in its result has then run once, or this throws. */
export async function runHandler(handle: Handle, handler: (tx: Handle) => unknown): Promise<void> {
  const builders = await Builders.observe(handle);
  let returned = handler(builders.tx);
  if (types.isPromise(returned)) {
    handlerPromises.add(returned);
    returned = await returned;
  }
  if (returned instanceof ReturnedBuilder) {
    returned = returned.builder;
  }

  // Awaiting a builder that the handler has started would run it a second time.
  const isStarted = isObject(returned) && isBuilder(returned) && has(returned, "then") && await builders.startedInThisCall(returned);
  const result = await (isStarted ? builders.resultOf(returned as object) : returned);

  const work = new ReturnedWork(builders);
  const warning = setTimeout(() => process.emitWarning(STILL_PENDING, { code: "COUNTERSIGN_PENDING_RESULT" }), WARN_AFTER_MILLIS);
  try {
    await work.finish(result);
  } finally {
    clearTimeout(warning);
  }

  if (work.needsWrite) {
    const transaction = transactionOf(handle);
    await transaction.flush?.();
    if (!toBoolean(await evaluate(transaction, HAS_WRITTEN, []))) {
      throw own(new TypeError(NOT_RUN));
    }
  }
}

class ReturnedWork {
  /** The result holds something that may not have run, which is an error only if the handler wrote nothing. */
  needsWrite = false;
  readonly #builders: Builders;
  readonly #seen: Set<object>;

  constructor(builders: Builders) {
    this.#builders = builders;
    this.#seen = new Set([builders.tx]);
  }

  /** A result can be large or deep, so the search neither recurses nor creates a promise for plain data. */
  async finish(result: unknown): Promise<void> {
    const tasks: (() => Promise<void>)[] = [];
    const stack = [result].filter(isObject);
    for (let value = stack.pop(); value; value = stack.pop()) {
      if (this.#seen.has(value)) {
        continue;
      }

      const task = this.#taskFor(value);
      if (task) {
        this.#seen.add(value);
        tasks.push(task);
      } else if (isDeferred(value)) {
        this.needsWrite = true;
      } else {
        const members = objectsIn(value).reverse(); // so that queries start in the result's order
        members.forEach((member) => stack.push(member));
        if (members.length > 0) {
          this.#seen.add(value); // a flat row cannot be part of a cycle
        }
      }
    }

    await Promise.all(tasks.map((task) => task()));
  }

  #taskFor(value: object): (() => Promise<void>) | undefined {
    if (isBuilder(value)) {
      return () => this.#finishBuilder(value);
    }
    if (has(value, "then")) {
      return async () => this.finish(await Promise.resolve(value));
    }
    if (has(value, "next") && (Symbol.iterator in value || Symbol.asyncIterator in value)) {
      return () => this.#finishIterator(value as unknown as AsyncIterator<unknown>);
    }
    return undefined;
  }

  async #finishBuilder(builder: object): Promise<void> {
    const state = await this.#builders.stateOf(builder);
    const isAwaitable = has(builder, "then");

    if (state === "started") {
      await this.#builders.resultOf(builder);
    } else if (state === "unstarted" && isAwaitable) {
      await Promise.resolve(builder);
    } else if ((state === "unknown" && !isAwaitable) || this.#builders.isSelect(builder)) {
      this.needsWrite = true;
    } else {
      throw own(new TypeError(state === "unknown" ? MAY_HAVE_RUN : NOT_RUN));
    }
  }

  async #finishIterator(iterator: AsyncIterator<unknown>): Promise<void> {
    for (let step; !step?.done;) {
      step = await iterator.next();
      await this.finish(step.value);
    }
  }
}

/** A function, an observable, or a plan of Prisma 8 or its builder. None of them shows whether it has run. */
function isDeferred(value: object): boolean {
  return typeof value === "function" || (has(value, "subscribe") && has(value, "pipe")) || has(value, "build")
    || has((value as { ast?: unknown }).ast, "collectParamRefs");
}

/** It reads neither getters nor instances of classes, whose members may be an ORM's lazy relations. */
function objectsIn(value: object): object[] {
  if (Array.isArray(value)) {
    return Array.from(value as unknown[]).filter(isObject);
  }

  const prototype = Reflect.getPrototypeOf(value);
  if (prototype && Reflect.getPrototypeOf(prototype)) {
    return types.isSet(value) || types.isMap(value) ? [...(value as Set<unknown>).values()].filter(isObject) : [];
  }

  const objects: object[] = [];
  for (const name of Object.getOwnPropertyNames(value)) {
    const member: unknown = Object.getOwnPropertyDescriptor(value, name)?.value;
    if (typeof member === "object" && member !== null) {
      objects.push(member);
    }
  }
  return objects;
}
