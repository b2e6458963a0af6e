/** Chooses an event's handler by its contract and version, and parses the payload for it. */

import { types } from "node:util";
import { contractName, type EventType, isEventType, type JsonInput, type NoInfer } from "./event-type.js";
import { MissingHandler } from "./inbox-errors.js";
import type { ReceivedEvent } from "./inbox.js";
import { readPayload } from "./payload-reader.js";
import { runHandler } from "./returned-work.js";
import { rejectSideWrites } from "./side-writes.js";
import type { Handle } from "./transactions.js";

/** A received event whose payload is the output of its event type's schema. */
export interface TypedEvent<Payload> extends ReceivedEvent {
  payload: Payload;
}

/** `AbortSignal`. Naming that type would fail in a project without Node's or the DOM's types. */
export type Signal = typeof globalThis extends { AbortSignal: { prototype: infer Type } } ? Type : { readonly aborted: boolean };

/** Applies an event in the transaction `tx`. A worker aborts `signal` at the subscription's timeout, and at the limit of its stop. */
export type Handler<Tx, Event = ReceivedEvent> = (tx: Tx, event: Event, signal?: Signal) => unknown;

const OUTSIDE = Symbol.for("countersign.outsideTransaction");

/**
 * Marks a handler as running outside a transaction, as one that calls another service should. It holds no connection.
 *
 * The event is recorded as applied after the handler has returned, so the handler runs at least once. Use the event's
 * id as an idempotency key.
 */
export function outsideTransaction<Event = ReceivedEvent>(handler: (event: Event, signal: Signal) => unknown): Handler<unknown, Event> {
  if (typeof handler !== "function") {
    throw new TypeError("outsideTransaction takes a function; pass the handler without calling it");
  }

  const marked: Handler<unknown, Event> = (_tx, event, signal = new AbortController().signal) => handler(event, signal);
  return Object.assign(marked, { [OUTSIDE]: true });
}

/** A handler's exemptions from `Inbox.checkHandlers`. */
export interface RouteOptions {
  /** The event type's schema is not checked, neither at startup nor by the compiler. */
  readonly unchecked?: boolean;
  /** The contract is another team's, and need not be known here. */
  readonly external?: boolean;
}

/** A handler and the events that it takes. `on` creates one. */
export interface Route<Tx> extends RouteOptions {
  readonly events: string | EventType;
  readonly handler: Handler<Tx, never>;
}

/** A list of the results of `on`, or an object with a handler for each contract name. */
export type Handlers<Tx> = readonly Route<Tx>[] | Readonly<Record<string, Handler<Tx>>>;

/** Handles one version of a contract with a schema whose input need not be JSON. */
export function on<Tx, Payload>(
  type: EventType<unknown, Payload>, handler: Handler<Tx, TypedEvent<NoInfer<Payload>>>, options: RouteOptions & { unchecked: true },
): Route<Tx>;
/** Handles the versions of a contract that have no handler of their own. The payload is parsed JSON. */
export function on<Tx>(contract: string, handler: Handler<Tx>, options?: RouteOptions): Route<Tx>;
/** Handles one version of a contract, with its payload parsed by the event type's schema, whose input must be JSON. */
export function on<Tx, Payload, Input = unknown>(
  type: EventType<Input, Payload> & EventType<JsonInput<NoInfer<Input>>, unknown>, handler: Handler<Tx, TypedEvent<NoInfer<Payload>>>,
  options?: RouteOptions,
): Route<Tx>;
export function on<Tx>(events: string | EventType, handler: Handler<Tx, never>, options?: RouteOptions): Route<Tx> {
  return { ...options, events, handler };
}

/** A checked set of handlers. */
export class HandlerSet<Tx> {
  /** By contract, and then by version. The handler of a contract name has no version. */
  readonly #routes = new Map<string, Map<number | undefined, Route<Tx>>>();

  constructor(handlers: Handlers<Tx>) {
    const routes = isList(handlers) ? handlers : Object.entries(handlers ?? {}).map(([name, handler]) => on(name, handler));
    if (routes.length === 0) {
      throw new TypeError("the set of handlers is empty; pass a list such as [on(OrderPlaced, bill)]");
    }
    routes.forEach((route) => this.#add(route));
  }

  get contracts(): string[] {
    return [...this.#routes.keys()];
  }

  get routes(): Route<Tx>[] {
    return [...this.#routes.values()].flatMap((versions) => [...versions.values()]);
  }

  /** A topic also has other consumers' contracts, whereas a subscription delivers only those that it lists. */
  ignores({ isFromKafka, contract }: ReceivedEvent): boolean {
    return Boolean(isFromKafka && contract && !this.#routes.has(contract));
  }

  /** False also if no handler takes the event. */
  runsOutside({ contract = "", version }: ReceivedEvent): boolean {
    const versions = this.#routes.get(contract);
    const route = versions?.get(version) ?? versions?.get(undefined);
    return route !== undefined && OUTSIDE in route.handler;
  }

  /**
   * The event's handler, with the parsed event as its second argument. Throws `MissingHandler` or `InvalidPayload`.
   *
   * It does not call the handler, because awaiting a returned query builder here could run it a second time.
   */
  async bind(event: ReceivedEvent, signal: Signal): Promise<(tx: Tx) => unknown> {
    const { events, handler } = this.#find(event);
    const isTombstone = (event.payload ?? null) === null;
    const parsed = typeof events === "string" || isTombstone ? event : { ...event, payload: await readPayload(events, event) };
    return (tx) => handler(tx, parsed as never, signal);
  }

  #add(route: Route<Tx>): void {
    const { events, handler } = route;
    // An event type that is used as an object's key becomes "[object Object]".
    if (!isEventType(events) && (typeof events !== "string" || events.startsWith("[object "))) {
      throw new TypeError("a handler needs an event type or a contract name; pass a list such as [on(OrderPlaced, bill)]");
    }

    const contract = contractName(events);
    if (typeof handler !== "function") {
      throw new TypeError(`the handler of ${contract} is not a function; pass it without calling it`);
    }

    const version = isEventType(events) ? events.version : undefined;
    const versions = this.#routes.get(contract) ?? new Map<number | undefined, Route<Tx>>();
    if (versions.has(version)) {
      throw new TypeError(`there are two handlers for ${version ? `version ${version} of ` : ""}${contract}; remove one`);
    }
    this.#routes.set(contract, versions.set(version, route));
  }

  #find({ id, contract, version }: ReceivedEvent): Route<Tx> {
    if (!contract) {
      throw new MissingHandler(`event ${JSON.stringify(id)} names no contract; pass one handler instead of a set`);
    }

    const versions = this.#routes.get(contract);
    if (!versions) {
      throw new MissingHandler(`no handler for the contract ${contract}; add one, or remove the contract from the subscription`);
    }

    const route = versions.get(version) ?? versions.get(undefined);
    if (!route) {
      throw new MissingHandler(`no handler for version ${version} of ${contract}; deploy one`);
    }
    return route;
  }
}

/** Whether the event's handler runs outside a transaction. */
export function runsOutside<Tx>(handlers: Handler<Tx> | HandlerSet<Tx>, event: ReceivedEvent): boolean {
  return handlers instanceof HandlerSet ? handlers.runsOutside(event) : OUTSIDE in handlers;
}

/** Whether any of the handlers runs outside a transaction. */
export function hasOutsideHandler<Tx>(handlers: Handler<Tx> | HandlerSet<Tx>): boolean {
  return handlers instanceof HandlerSet ? handlers.routes.some(({ handler }) => OUTSIDE in handler) : OUTSIDE in handlers;
}

/** Calls the event's handler, and finishes the work that it returns. `tx` is undefined for a handler outside a transaction. */
export async function dispatch<Tx>(
  handlers: Handler<Tx> | HandlerSet<Tx>, database: object, tx: Handle | undefined, event: ReceivedEvent, signal: Signal,
): Promise<void> {
  const bind = async (): Promise<(tx: Tx) => unknown> =>
    (handlers instanceof HandlerSet ? handlers.bind(event, signal) : (tx) => handlers(tx, event, signal));

  if (tx) {
    await rejectSideWrites(database, tx, async () => runHandler(tx, await bind() as (tx: Handle) => unknown));
  } else {
    const result = await (await bind())(undefined as Tx);
    await Promise.all([result].flat().filter(types.isPromise)); // as from `recipients.map(send)`
  }
}

function isList<Tx>(handlers: Handlers<Tx>): handlers is readonly Route<Tx>[] {
  return Array.isArray(handlers);
}
