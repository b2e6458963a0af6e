/** Chooses an event's handler by its contract and version, and parses the payload for it. */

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

/** Applies an event in the transaction `tx`. */
export type Handler<Tx, Event = ReceivedEvent> = (tx: Tx, event: Event) => unknown;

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

  /**
   * The event's handler, with the parsed event as its second argument. Throws `MissingHandler` or `InvalidPayload`.
   *
   * It does not call the handler, because awaiting a returned query builder here could run it a second time.
   */
  async bind(event: ReceivedEvent): Promise<(tx: Tx) => unknown> {
    const { events, handler } = this.#find(event);
    const isTombstone = (event.payload ?? null) === null;
    const parsed = typeof events === "string" || isTombstone ? event : { ...event, payload: await readPayload(events, event) };
    return (tx) => handler(tx, parsed as never);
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

/** Calls the event's handler in the transaction, and finishes the work that it returns. */
export function dispatch<Tx>(handlers: Handler<Tx> | HandlerSet<Tx>, database: object, tx: Handle, event: ReceivedEvent): Promise<void> {
  return rejectSideWrites(database, tx, async () => {
    const bound = handlers instanceof HandlerSet ? await handlers.bind(event) : (tx: Tx) => handlers(tx, event);
    await runHandler(tx, bound as (tx: Handle) => unknown);
  });
}

function isList<Tx>(handlers: Handlers<Tx>): handlers is readonly Route<Tx>[] {
  return Array.isArray(handlers);
}
