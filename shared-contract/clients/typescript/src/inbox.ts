/** Deduplicates received events in the consumer's own transaction. */

import { ambientTransactions } from "./ambient.js";
import { contractsDirectory, readValue, schemaTexts } from "./contracts.js";
import { decisionIn, Reject } from "./decisions.js";
import { connectionErrors, runGuarded, type TransactionOf } from "./guard.js";
import { checkHandlers } from "./handler-check.js";
import { dispatch, type Handler, type Handlers, HandlerSet, hasOutsideHandler, runsOutside, type Signal } from "./handlers.js";
import { bodyHint, withHint } from "./hints.js";
import { deliveryOf, type HttpHeaders } from "./http-headers.js";
import { IdentityCollision, InboxError, MalformedEvent, TooOld } from "./inbox-errors.js";
import { memberText, parseExact } from "./json.js";
import { isRaw, rawBody, type RawBody } from "./raw-body.js";
import { inConsumerSpan } from "./tracing.js";
import { type Call, diagnostics, evaluate, type Handle, invoke, toBoolean, type Transaction, transactionOf } from "./transactions.js";
import { answerWebhook, type WebhookOptions, type WebhookResponse } from "./webhook.js";
import { type RunOptions, Worker } from "./worker.js";

/**
 * Whether an error from parsing or handling an event means that the event can never be applied, and should be dead-lettered.
 *
 * That is so for `Reject` and an `InboxError`, and when PostgreSQL rejected a statement's data (SQLSTATE class 22 or 23). Retry
 * any other error. That includes `RetryLater` whatever its cause, and a failed login, which can have the same SQLSTATE.
 */
export function isPermanentFailure(error: unknown): boolean {
  const decision = decisionIn(error);
  if (decision) {
    return decision instanceof Reject;
  }

  const { code = "", severity } = diagnostics(error);
  return error instanceof InboxError || (/^2[23]/.test(code) && severity !== "FATAL" && !connectionErrors.has(error as object));
}

/** A received event. Build one yourself for a source other than a webhook or Kafka. */
export interface ReceivedEvent {
  id: string;
  /** The bytes as received. A duplicate has the same. */
  content: Uint8Array;
  tenantId?: string;
  /** The record's timestamp. Without it, `TooOld` is never thrown. */
  writtenAt?: Date;
  contract?: string;
  version?: number;
  aggregateId?: string;
  /** Parsed JSON, or null for a tombstone record. An integer beyond `Number.MAX_SAFE_INTEGER` is a `bigint`. */
  payload?: unknown;
  /** The payload's JSON as it was sent, with every digit of its decimals. Undefined for a tombstone record. */
  payloadText?: string;
  /** This and the following members are undefined if the record lacks them or has them in another syntax. */
  correlationId?: string;
  causationId?: string;
  occurredAt?: Date;
  /** The aggregate's version. */
  sequence?: number;
  /** Orders events that share a sequence. */
  eventIndex?: number;
  /** 1 at first, and one more after each failure. `RetryLater` does not raise it. Undefined if unknown, as for a Kafka record. */
  attempt?: number;
  /** The W3C Trace Context of the append. */
  traceparent?: string;
  tracestate?: string;
  /** A set of handlers ignores such an event if it has no handler for the contract. */
  isFromKafka?: boolean;
}

type HeaderValue = Uint8Array | string;

/** A message of kafkajs, or of the KafkaJS-compatible API of Confluent's client. */
export interface KafkaMessage {
  value: Uint8Array | null;
  headers?: Record<string, HeaderValue | HeaderValue[] | null | undefined>;
  timestamp: string;
}

const RECEIVE: Call = {
  expression:
    "countersign.receive_in_transaction($1::text, $2::text, decode($3::text, 'base64'), $4::text, $5::text::timestamptz, $6::text::interval)",
  guarded: "countersign.try_receive",
};
const HAS_RECEIPT =
  "EXISTS (SELECT FROM countersign.inbox_receipt WHERE consumer_id = $1::text AND tenant_scope = $2::text AND event_id = $3::text)";

/** The events that one consumer has applied. It purges receipts older than `retentionDays`, which is at least 31. */
export class Inbox {
  readonly #consumer: string;
  readonly #retention: string;

  constructor(consumer: string, { retentionDays = 60 }: { retentionDays?: number } = {}) {
    this.#consumer = consumer;
    this.#retention = `${String(retentionDays)} days`;
  }

  /** The name under which receipts are stored. */
  get consumer(): string {
    return this.#consumer;
  }

  /**
   * Throws `HandlerMismatch` if a handler's contract is unknown, or if its schema would read wrong values.
   *
   * Call it once at startup, with the arguments of `handle`. The known contracts are the published ones and those in
   * `contracts`, which is an `Outbox` or a directory. Without any, it checks only the schemas.
   */
  async checkHandlers<Database extends object>(
    database: Database, handler: Handler<TransactionOf<Database>> | Handlers<TransactionOf<Database>>,
    contracts?: string | { readonly directory: string },
  ): Promise<void> {
    if (typeof handler === "function") {
      return;
    }

    const directory = typeof contracts === "string" ? contractsDirectory(contracts) : contracts?.directory;
    const texts = directory === undefined ? [] : schemaTexts(directory);
    await checkHandlers(new HandlerSet(handler), {
      evaluate: (expression, values) => readValue(database, expression, values),
      warn: (message) => console.warn(`countersign inbox ${this.#consumer}: ${message}`),
      given: Object.fromEntries(texts.map(([name, text]): [string, unknown] => [name, JSON.parse(text)])),
      requiresContracts: true,
    });
  }

  /**
   * Begins a transaction, records the event, calls the handler unless the event is a duplicate, and commits.
   *
   * `database` is a pool or client of pg, or a framework's root object. `handler` is one function for every event, or a
   * set of them such as `[on(OrderPlaced, bill)]`.
   *
   * Acknowledge the event only after the promise resolves: to true if the event was applied now, and to false for a
   * duplicate or for a Kafka record whose contract is not in the set. It rejects with the handler's own error, an
   * `InboxError`, `MissingHandler`, `AlreadyInTransaction`, `TransactionEnded`, `TransactionAborted` or `WriteOutsideTransaction`.
   *
   * Promises and queries in the handler's result are awaited before the commit. A write that still needs `execute()` is a `TypeError`.
   * With typeorm-transactional or nestjs-cls, `@Transactional()` services join the transaction.
   *
   * A handler that is marked with `outsideTransaction` runs unless the event has a receipt, which is stored afterwards.
   */
  async handle<Database extends object>(
    database: Database, event: ReceivedEvent, handler: Handler<TransactionOf<Database>> | Handlers<TransactionOf<Database>>,
  ): Promise<boolean> {
    const handlers = typeof handler === "function" ? handler : new HandlerSet(handler);
    if (handlers instanceof HandlerSet && handlers.ignores(event)) {
      return false;
    }

    const { signal } = new AbortController(); // `handle` sets no time limit
    if (!runsOutside(handlers, event)) {
      return this.#record(database, event, (tx) => this.#apply(handlers, database, tx, event, signal));
    }

    if (!(await this.#isNew(database, event))) {
      return false;
    }
    await this.#apply(handlers, database, undefined, event, signal);
    await this.#record(database, { ...event, writtenAt: undefined }); // a purge meanwhile must not make it too old
    return true;
  }

  /**
   * Verifies a subscription's webhook request, applies its event as `handle` does, and returns the response to send.
   *
   * `secret` is the subscription's, and `body` the raw request body. It logs a failure, and rejects only for a malformed
   * secret or a parsed body.
   */
  handleWebhook<Database extends object>(
    secret: string, headers: HttpHeaders, body: RawBody | undefined, database: Database,
    handler: Handler<TransactionOf<Database>> | Handlers<TransactionOf<Database>>, options: WebhookOptions = {},
  ): Promise<WebhookResponse> {
    return this.receiveWebhook(secret, headers, body, (event) => this.handle(database, event, handler), options);
  }

  /**
   * Like `handleWebhook`, for a framework that begins its own transactions. `apply` must call `receive` or `handle`, and
   * resolve only after the commit.
   */
  receiveWebhook(
    secret: string, headers: HttpHeaders, body: RawBody | undefined, apply: (event: ReceivedEvent) => PromiseLike<unknown>,
    options: WebhookOptions = {},
  ): Promise<WebhookResponse> {
    return answerWebhook(this.#consumer, secret, headers, body, apply, options);
  }

  /**
   * Runs a worker for the subscription that has this inbox's name.
   *
   * `database` is a pool of pg or a framework's root object, on the database of `countersign serve`. `handler` is as for `handle`.
   *
   * Once `signal` is aborted, the worker waits up to `stopSeconds` for its handlers, cancels the rest, and resolves within four more
   * seconds. It logs database errors and tries again, but rejects if its user lacks the role, or if the database lacks the schema for a minute.
   * It first checks the schemas as `checkHandlers` does, but accepts a contract that is not yet published.
   */
  async run<Database extends object>(
    database: Database, handler: Handler<TransactionOf<Database>> | Handlers<TransactionOf<Database>>, options: RunOptions = {},
  ): Promise<void> {
    const handlers = typeof handler === "function" ? handler : new HandlerSet(handler);
    await new Worker(this.#consumer, database, options, {
      contracts: handlers instanceof HandlerSet ? handlers.contracts : ["*"],
      check: async (context) => (handlers instanceof HandlerSet ? checkHandlers(handlers, context) : undefined),
      parse: fromWebhook,
      hasOutsideHandler: hasOutsideHandler(handlers),
      runsOutside: (event) => runsOutside(handlers, event),
      apply: (tx, event, signal) => this.#apply(handlers, database, tx, event, signal),
      isPermanentFailure,
    }).run();
  }

  /**
   * Records the event in the transaction. Returns true if you must apply it, and false for a duplicate.
   *
   * Takes the same handles as `Outbox.append`. Throws an `InboxError`, after which the transaction cannot commit.
   * Prefer `handle`, which also checks that the transaction commits.
   */
  async receive(handle: Handle, event: ReceivedEvent): Promise<boolean> {
    const transaction = transactionOf(handle);
    // PostgreSQL cannot store these characters. It rejects the missing id instead, so the transaction cannot commit.
    const storable = !/[\0\p{Surrogate}]/u.test(`${event.id} ${event.tenantId ?? ""}`);
    const [id, tenantId] = storable ? [event.id, event.tenantId] : [];
    const values = [this.#consumer, id, Buffer.from(event.content).toString("base64"), tenantId, event.writtenAt, this.#retention];

    try {
      return toBoolean(await invoke(transaction, RECEIVE, values));
    } catch (error) {
      const { code, detail, constraint } = diagnostics(error);
      const subject = `event ${JSON.stringify(event.id)}`;

      switch (code) {
        case "CS001": {
          if (typeof event.id !== "string") {
            throw new TypeError("expected an event with a string id, as fromWebhook and fromKafka return");
          }
          const problem = storable ? detail : "its id or tenant id contains NUL or an unpaired surrogate";
          // A wrong consumer name or retention fails every event, so it must not look like a poison message.
          throw new (constraint === "event_identity" ? MalformedEvent : RangeError)(`cannot record the event: ${problem}`);
        }
        case "CS020":
          throw new IdentityCollision(`${subject} was already received with different content: check its producer`);
        case "CS021":
          throw new TooOld(
            `${subject} is older than the inbox's retention and may already have been applied; to apply it anyway, omit writtenAt,`
            + " or retry a subscription's held record with `countersign inbox retry`");
        default:
          throw error;
      }
    }
  }

  /** Commits the event's receipt together with `apply`, which does not run for a duplicate. */
  async #record(database: object, event: ReceivedEvent, apply?: (tx: Handle) => Promise<void>): Promise<boolean> {
    const body = async (tx: Handle): Promise<boolean> => {
      const isNew = await this.receive(tx, event);
      if (isNew) {
        await apply?.(tx);
      }
      return isNew;
    };
    const key = [this.#consumer, event.tenantId ?? "", event.id];
    const hasReceipt = async (later: Transaction): Promise<boolean> => toBoolean(await evaluate(later, HAS_RECEIPT, key));
    return runGuarded(database, body, { isCommitted: hasReceipt, ambient: await ambientTransactions(database) });
  }

  /** Has the result and the errors of `receive`, but stores nothing. Failing the whole transaction would cost a pool its connection. */
  async #isNew(database: object, event: ReceivedEvent): Promise<boolean> {
    return runGuarded(database, async (tx) => {
      await transactionOf(tx).query("SAVEPOINT countersign_trial", []);
      const isNew = await this.receive(tx, event);
      await transactionOf(tx).query("ROLLBACK TO countersign_trial", []);
      return isNew;
    }, { ambient: await ambientTransactions(database) });
  }

  #apply<Tx>(handlers: Handler<Tx> | HandlerSet<Tx>, database: object, tx: Handle | undefined, event: ReceivedEvent, signal: Signal): Promise<void> {
    return inConsumerSpan(this.#consumer, event, () => dispatch(handlers, database, tx, event, signal));
  }
}

/**
 * Parses the raw body of a webhook request. Verify its signature first. Throws `MalformedEvent`.
 *
 * The request's `headers` supply the event's attempt, trace context and `writtenAt`.
 */
export function fromWebhook(body: RawBody, headers: HttpHeaders = {}): ReceivedEvent {
  const [content, delivery] = [rawBody(body), deliveryOf(headers)];
  try {
    return { ...parsing("the request body is not an event envelope", () => fromEnvelope(content)), ...delivery };
  } catch (error) {
    throw withHint(error, bodyHint(content));
  }
}

/** Parses a record in any wire format, or one from Debezium's outbox router. Throws `MalformedEvent`. */
export function fromKafka(message: KafkaMessage): ReceivedEvent {
  if (typeof message.timestamp !== "string" || Symbol.iterator in (message.headers ?? {})) {
    throw new TypeError("expected a KafkaJS message: the `message` member of eachMessage's argument");
  }
  if (!isRaw(message.value ?? "")) {
    throw new TypeError("expected the record's original value as bytes or a string; turn off deserialization for this consumer");
  }

  const headers = Object.fromEntries(
    Object.entries(message.headers ?? {}).map(([name, values]) => [name, lastValue(values)]));
  const millis = Number(message.timestamp);
  const event = parsing("the record needs a JSON value and an event id in a known wire format", () =>
    fromRecord(headers, Buffer.from(message.value ?? [])));
  const { traceparent, tracestate } = headers;
  return { ...event, writtenAt: millis > 0 ? new Date(millis) : undefined, traceparent, tracestate, isFromKafka: true };
}

type Fields = Record<string, unknown>;

const HEADERS = [
  "id", "tenant-id", "contract-id", "payload-version", "aggregate-id",
  "correlation-id", "causation-id", "occurred-at", "aggregate-sequence", "event-index",
];
const ATTRIBUTES = [
  "id", "tenantid", "contractid", "payloadversion", "subject",
  "correlationid", "causationid", "time", "aggregatesequence", "eventindex",
];
const MEMBERS = [
  "eventId", "tenantId", "contractId", "payloadVersion", "aggregateId",
  "correlationId", "causationId", "occurredAt", "sequence", "eventIndex",
];
const RFC_3339 = /^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]\d\d:\d\d)$/i;

function lastValue(header: HeaderValue | HeaderValue[] | null | undefined): string | undefined {
  const value = Array.isArray(header) ? header.at(-1) : header;
  return isRaw(value) ? Buffer.from(value!).toString() : undefined; // NestJS parses headers that look like JSON
}

function fromRecord(headers: Record<string, string | undefined>, content: Buffer): ReceivedEvent {
  if (headers["content-type"]?.startsWith("application/cloudevents+json")) {
    const document = parse(content);
    return fromFields(document, ATTRIBUTES, content, document["data"] ?? null, "data");
  }
  const binary = "ce_id" in headers;
  if (binary || ("id" in headers && ("aggregate-id" in headers || !("contract-id" in headers)))) {
    const names = binary ? ATTRIBUTES.map((name) => `ce_${name}`) : HEADERS;
    return fromFields(headers, names, content, content.length > 0 ? parse(content) : null);
  }
  return fromEnvelope(content);
}

function fromEnvelope(content: Buffer): ReceivedEvent {
  const envelope = parse(content);
  const { id: aggregateId, sequence, eventIndex } = envelope["aggregate"] as Fields;
  return fromFields({ ...envelope, aggregateId, sequence, eventIndex }, MEMBERS, content, envelope["payload"], "payload");
}

/** The payload is the given `member` of the content, or else the whole content. */
function fromFields(fields: Fields, names: string[], content: Buffer, payload: unknown, member?: string): ReceivedEvent {
  const [id, tenantId, contract, version, aggregateId, ...context] = names.map((name) => fields[name] ?? undefined);
  const event = {
    id: text(id), content, tenantId: text(tenantId), contract: text(contract),
    version: version === undefined ? undefined : Number(version), aggregateId: text(aggregateId),
  };
  if (event.id === undefined || payload === undefined || Number.isNaN(event.version)) {
    throw new TypeError("a field is missing or invalid");
  }

  const json = new TextDecoder().decode(content);
  const payloadText = payload === null ? undefined : member ? memberText(json, member) : json;
  return { ...event, id: event.id, payload: payloadText === undefined ? null : parseExact(payloadText), payloadText, ...readContext(context) };
}

/** Another producer may use these names differently, which must not make its record malformed. */
function readContext([correlationId, causationId, occurredAt, sequence, eventIndex]: unknown[]): Partial<ReceivedEvent> {
  const string = (value: unknown): string | undefined => (typeof value === "string" ? value : undefined);
  const count = (value: unknown): number | undefined =>
    /^\d+$/.test(typeof value === "number" ? String(value) : string(value) ?? "") && Number.isSafeInteger(Number(value)) ? Number(value) : undefined;
  const millis = Date.parse(RFC_3339.exec(string(occurredAt) ?? "")?.[0] ?? "");
  return {
    correlationId: string(correlationId), causationId: string(causationId), occurredAt: Number.isNaN(millis) ? undefined : new Date(millis),
    sequence: count(sequence), eventIndex: count(eventIndex),
  };
}

function text(value: unknown): string | undefined {
  if (value !== undefined && typeof value !== "string") {
    throw new TypeError("expected a string");
  }
  return value;
}

function parse(content: Buffer): Fields {
  return JSON.parse(new TextDecoder("utf-8", { fatal: true }).decode(content)) as Fields;
}

function parsing(problem: string, read: () => ReceivedEvent): ReceivedEvent {
  try {
    return read();
  } catch {
    throw new MalformedEvent(problem); // the parser's error may quote the payload
  }
}
