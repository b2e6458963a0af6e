/** Support for an application's tests: an outbox that needs no database, test databases, workflows and signed webhooks. */

import { randomUUID } from "node:crypto";
import { readdirSync } from "node:fs";
import { join } from "node:path";
import { type AppendArguments, type CancelOptions, resolveOptions, type Sequence, tenantToCancel, withSequence } from "./arguments.js";
import { contractsDirectory, contractText, readValue } from "./contracts.js";
import { type NewEvent, type NewEvents, type NewTypedEvent, type Options, Outbox } from "./countersign.js";
import { contractName, type EventType, type NoInfer } from "./event-type.js";
import type { TransactionOf } from "./guard.js";
import { type Handler, type Handlers, HandlerSet } from "./handlers.js";
import { fromWebhook, type Inbox, type ReceivedEvent } from "./inbox.js";
import { parseExact } from "./json.js";
import { writePayload } from "./payload-writer.js";
import { type Content, parseContent } from "./request.js";
import { sign, signingKeys } from "./signature.js";
import { evaluate, type Handle, REFUSE, transactionOf } from "./transactions.js";

const NEXT_EVENT = `coalesce((SELECT json_build_array(headers, encode(body, 'base64'))::text
  FROM countersign.next_test_event($1::text, string_to_array($2::text, ','), $3::text::boolean)), '')`;

/** An accepted append. `payload` is the parsed JSON that consumers would receive. */
export interface RecordedEvent {
  id: string;
  contract: string;
  aggregateId: string;
  sequence: Sequence;
  payload: unknown;
  options: Options;
  /** Present for a scheduled event. */
  deliverAt?: Date;
  /** Present for an event that was scheduled by key. */
  key?: string;
}

/**
 * Validates payloads as `Outbox` does and collects them in `events`. It ignores the handle.
 *
 * The database's own checks do not run: id syntax, payload size, duplicates and the tenant policy.
 */
export class RecordingOutbox extends Outbox {
  readonly events: RecordedEvent[] = [];

  /** Does nothing. */
  override checkContracts(database?: unknown): Promise<void>;
  override checkContracts(): Promise<void> {
    return Promise.resolve();
  }

  /** Records the event and returns its id. Throws `Refused`. */
  override append<Payload = object | string>(
    handle: unknown, contract: string | EventType<Payload, unknown>, aggregateId: string, ...rest: AppendArguments<NoInfer<Payload>>
  ): Promise<string>;
  override append(
    handle: unknown, contract: string, aggregateId: string, sequence: Sequence, payload: object | string, options?: Options,
  ): Promise<string>;
  override append(_handle: unknown, contract: string | EventType, aggregateId: string, ...rest: AppendArguments<unknown>): Promise<string> {
    const [sequence, payload, options] = withSequence(rest);
    const handle = answering((values) => this.#record({ ...options, contract, aggregateId, sequence, payload }, values[2]!));
    return super.append<unknown>(handle, contract, aggregateId, sequence, payload, options);
  }

  /** Records all the events and returns their ids, or throws `Refused` and records none. */
  override appendMany<Payloads extends readonly unknown[]>(handle: unknown, events: NewEvents<Payloads>): Promise<string[]>;
  override appendMany(handle: unknown, events: readonly NewEvent[]): Promise<string[]>;
  override appendMany(_handle: unknown, events: readonly (NewEvent | NewTypedEvent)[]): Promise<string[]> {
    const handle = answering(([batch]) =>
      (JSON.parse(batch!) as { payload: string }[]).map(({ payload }, index) => this.#record(events[index]!, payload)).join());
    return super.appendMany(handle, events);
  }

  /** Records the event with its `deliverAt` and returns its id. Throws `Refused`. */
  override schedule<Payload = object | string>(
    _handle: unknown,
    deliverAt: Date,
    contract: string | EventType<Payload, unknown>,
    aggregateId: string,
    payload: NoInfer<Payload>,
    options?: Omit<Options, "eventIndex">,
  ): Promise<string> {
    const handle = answering((values) => this.#record({ ...options, contract, aggregateId, payload }, values[3]!, { deliverAt }));
    return super.schedule(handle, deliverAt, contract, aggregateId, payload, options);
  }

  /** Removes a scheduled event from `events`, and returns whether it was there. */
  override cancelScheduled(_handle: unknown, eventId: string, options: CancelOptions = {}): Promise<boolean> {
    return Promise.resolve(this.#remove(tenantToCancel(options), ({ id }) => id === eventId));
  }

  /** Records the event in place of the one with the same tenant and `key`, and returns its id. Throws `Refused`. */
  override scheduleByKey<Payload = object | string>(
    _handle: unknown,
    key: string,
    deliverAt: Date,
    contract: string | EventType<Payload, unknown>,
    aggregateId: string,
    payload: NoInfer<Payload>,
    options?: Omit<Options, "eventIndex" | "eventId">,
  ): Promise<string> {
    const handle = answering((values) => {
      this.#remove(resolveOptions(contract, options ?? {}).tenantId, (event) => event.key === key);
      return this.#record({ ...options, contract, aggregateId, payload }, values[4]!, { deliverAt, key });
    });
    return super.scheduleByKey(handle, key, deliverAt, contract, aggregateId, payload, options);
  }

  /** Removes the event with this tenant and `key` from `events`, and returns whether it was there. */
  override cancelByKey(_handle: unknown, key: string, options: CancelOptions = {}): Promise<boolean> {
    return Promise.resolve(this.#remove(tenantToCancel(options), (event) => event.key === key));
  }

  #remove(tenantId: string | undefined, matches: (event: RecordedEvent) => boolean): boolean {
    const scope = tenantId ?? "system";
    const index = this.events.findIndex((event) => event.deliverAt && (event.options.tenantId ?? "system") === scope && matches(event));
    return index >= 0 && this.events.splice(index, 1).length > 0;
  }

  #record(event: Omit<NewTypedEvent, "contract"> & { contract: string | EventType }, sent: string, timing: Pick<RecordedEvent, "deliverAt" | "key"> = {}): string {
    const { contract, aggregateId, sequence = null, payload, ...given } = { ...event, payload: parseExact(sent) };
    const options = resolveOptions(contract, given);
    const id = options.eventId ?? randomUUID();
    this.events.push({ id, contract: contractName(contract), aggregateId, sequence, payload, options, ...timing });
    return id;
  }
}

/**
 * Deletes a migrated test database's events and receipts, and publishes the contracts that it lacks.
 *
 * Call it in a transaction, as the schema's owner. The first call marks an empty database for tests. It throws for an
 * unmarked database that has events or receipts, and for one on which a relay has run. Destinations get
 * default settings, because the profile is not read. A receiver needs no contracts.
 */
export async function prepareDatabase(handle: Handle, contracts?: string): Promise<void> {
  const files = contracts === undefined ? {} : readContracts(contractsDirectory(contracts));
  await evaluate(transactionOf(handle), "countersign.prepare_test_database($1::text::json)", [JSON.stringify(files)]);
}

function readContracts(directory: string): Record<string, string> {
  const names = readdirSync(directory).filter((name) => /\.(schema\.json|toml)$/.test(name));
  return Object.fromEntries(names.map((name) => [name, contractText(join(directory, name))]));
}

/** `runHandlers` has reached its limit. */
export class TooManyEvents extends Error {
  override readonly name = "TooManyEvents";

  constructor(limit: number) {
    super(`events remain after the limit of ${limit}; check for handlers that append to each other for ever, or raise the option limit`);
  }
}

/**
 * Applies the outbox's events of the handlers' contracts in order, including those that the handlers append, and returns them.
 *
 * It needs no `serve`, but a database from `prepareDatabase`. `database` and `handler` are as for `Inbox.handle`. With
 * `scheduled`, it goes on to the events that are not due yet. It rejects with a handler's error, or with `TooManyEvents`.
 */
export async function runHandlers<Database extends object>(
  database: Database, inbox: Inbox, handler: Handler<TransactionOf<Database>> | Handlers<TransactionOf<Database>>,
  { scheduled = false, limit = 1000 }: { scheduled?: boolean; limit?: number } = {},
): Promise<ReceivedEvent[]> {
  const contracts = typeof handler === "function" ? "*" : new HandlerSet(handler).contracts.join();
  const applied: ReceivedEvent[] = [];

  for (let count = 0; ; count++) {
    const next = await readValue(database, NEXT_EVENT, [inbox.consumer, contracts, String(scheduled)]);
    if (!next) {
      return applied;
    }
    if (count >= limit) {
      throw new TooManyEvents(limit);
    }

    const event = parseContent(JSON.parse(next) as Content, { parse: fromWebhook });
    if (await inbox.handle(database, event, handler)) {
      applied.push(event);
    }
  }
}

/**
 * The request with which a subscription would post the event, in the form that `fetch` takes. The payload is not validated.
 *
 * `secret` is the subscription's. Post the result twice to test a redelivery.
 */
export function signedWebhook<Payload>(
  secret: string, event: NewEvent | NewTypedEvent<Payload>,
): { method: "POST"; headers: Record<string, string>; body: string } {
  const keys = signingKeys(secret);
  const { text, losses: [loss] } = writePayload(event.payload);
  if (loss) {
    throw new TypeError(`a value of the payload ${loss.problem}`);
  }

  const { eventId = randomUUID(), version, correlationId, causationId, tenantId, traceparent, tracestate } =
    resolveOptions(event.contract, event);
  const head = JSON.stringify({
    envelopeVersion: 1, eventId, contractId: contractName(event.contract), payloadVersion: version ?? 1, logicalDestination: "test",
    aggregate: { type: "test", id: event.aggregateId, sequence: Number(event.sequence ?? 1), eventIndex: event.eventIndex ?? 0 },
    occurredAt: event.occurredAt ?? new Date(), correlationId: correlationId ?? eventId, causationId, tenantId,
    contentType: "application/json",
  });

  const body = `${head.slice(0, -1)},"payload":${text}}`;
  const timestamp = String(Math.floor(Date.now() / 1000));
  const signature = keys.map((key) => sign(key, eventId, timestamp, body)).join(" ");
  const headers = {
    "content-type": "application/json", "webhook-id": eventId, "webhook-timestamp": timestamp, "webhook-signature": signature,
    ...(traceparent ? { traceparent } : {}), ...(tracestate ? { tracestate } : {}),
  };
  return { method: "POST", headers, body };
}

/** An open transaction in which `accept` takes the place of the database. */
function answering(accept: (values: string[]) => string): Handle {
  const query = (statement: string, values: unknown[] = []): Promise<{ rows: unknown[] }> =>
    Promise.resolve({ rows: statement === REFUSE ? [] : [{ id: accept(values as string[]) }] });
  return { query, getTransactionStatus: () => "T" };
}
