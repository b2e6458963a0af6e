/**
 * Appends events to the outbox, in the transaction that you already have.
 *
 * If an event is rejected, the transaction cannot commit, even if the caller ignores the error.
 */

import { join } from "node:path";
import { types } from "node:util";
import { checkPublished, contractsDirectory, SCHEMA, schemaTexts } from "./contracts.js";
import { recognizeAcrossCopies } from "./copies.js";
import {
  type AppendArguments, type CancelOptions, OPTIONS, type Options, optionsFinding, resolveOptions, type Sequence, tenantToCancel, withSequence,
} from "./arguments.js";
import { contractName, type EventType, type NoInfer } from "./event-type.js";
import { addToStack, NOT_JSON, OTHER_RULE, payloadHint, unknownContractHint, unknownOptionFinding, withHint } from "./hints.js";
import { requestId, traceContext } from "./metadata.js";
import { writePayload } from "./payload-writer.js";
import { Schema } from "./schema.js";
import { type Call, diagnostics, type Handle, invoke, parameter, preventCommit, toBoolean, transactionOf } from "./transactions.js";

export type { CancelOptions, Options } from "./arguments.js";
export { ContractMismatch, ContractsNotFound } from "./contracts.js";
export { Reject, RetryLater } from "./decisions.js";
export { EventType, type StandardSchema } from "./event-type.js";
export type { TransactionOf } from "./guard.js";
export { HandlerMismatch } from "./handler-check.js";
export * from "./handler-errors.js";
export { type Handler, type Handlers, on, outsideTransaction, type Route, type RouteOptions, type TypedEvent } from "./handlers.js";
export type { HttpHeaders } from "./http-headers.js";
export * from "./inbox-errors.js";
export * from "./inbox.js";
export * from "./record-metadata.js";
export { sideWrites } from "./side-writes.js";
export { type Handle, sqlstate } from "./transactions.js";
export type { WebhookOptions, WebhookResponse } from "./webhook.js";
export type { RunOptions } from "./worker.js";

const APPEND: Call = {
  expression: `countersign.append($1::text, $2::text, $3::text, $4::text::bigint, $5::text::integer, $6::text::integer,
    $7::text, $8::text::timestamptz, $9::text, $10::text, $11::text, $12::text, $13::text, $14::text)`,
  guarded: "countersign.try_append",
};
const APPEND_MANY: Call = {
  expression: "array_to_string(countersign.append_many($1::text::json), ',')",
  guarded: "countersign.try_append_many",
};
/** After the time, it takes the parameters of `APPEND` except `sequence` and `event_index`. */
const SCHEDULE: Call = {
  expression: `countersign.schedule($1::text, $2::text, $3::text, $4::text, $5::text::integer, $6::text, $7::text::timestamptz,
    $8::text, $9::text, $10::text, $11::text, $12::text, $13::text)`,
  guarded: "countersign.try_schedule",
};
const CANCEL: Call = { expression: "countersign.cancel_scheduled($1::text, $2::text)", guarded: "countersign.try_cancel_scheduled" };
/** After the key, it takes the parameters of `SCHEDULE` except `event_id`. */
const SCHEDULE_BY_KEY: Call = {
  expression: `countersign.schedule_by_key($1::text, $2::text, $3::text, $4::text, $5::text, $6::text::integer, $7::text::timestamptz,
    $8::text, $9::text, $10::text, $11::text, $12::text, $13::text)`,
  guarded: "countersign.try_schedule_by_key",
};
const CANCEL_BY_KEY: Call = { expression: "countersign.cancel_by_key($1::text, $2::text)", guarded: "countersign.try_cancel_by_key" };
/** The parameters of `countersign.append`, in order. */
const ARGUMENTS = [
  "contract", "aggregate_id", "payload", "sequence", "event_index", "version", "event_id", "occurred_at",
  "correlation_id", "causation_id", "traceparent", "tracestate", "tenant_id", "schema_sha256",
];

/** An event for `appendMany`: the arguments and options of `append`. */
export interface NewEvent extends Options {
  contract: string;
  aggregateId: string;
  /** Omit it to leave the order to the outbox. */
  sequence?: Sequence;
  payload: object | string;
}

/** A `NewEvent` with an event type in place of the contract's name. */
export interface NewTypedEvent<Payload = unknown> extends Omit<NewEvent, "contract" | "payload"> {
  contract: EventType<Payload, unknown>;
  payload: NoInfer<Payload>;
}

/** The events of a batch. Each payload is checked against its own event type. */
export type NewEvents<Payloads extends readonly unknown[]> =
  readonly [...{ [Index in keyof Payloads]: NewEvent | NewTypedEvent<Payloads[Index]> }];

/** The event failed validation. `findings` lists up to 20 offending fields and rules, without payload values. */
export class Refused extends Error {
  static { recognizeAcrossCopies(this, "Refused"); }

  override readonly name = "Refused";

  constructor(
    contract: string,
    readonly findings: readonly string[],
    /** The event's position in the argument of `appendMany`. */
    readonly index?: number,
    /** After a common mistake, the cause and the remedy. The stack also has it. */
    readonly hint?: string,
  ) {
    super(`${contract}${index === undefined ? "" : ` at index ${index}`} is refused: ${findings.join("; ")}`);
    withHint(this, hint);
    if (!hint && findings.some((finding) => finding.startsWith("payload/"))) {
      addToStack(this, OTHER_RULE); // programs expect no `hint` for these
    }
  }
}

/** Why an event is invalid. */
interface Rejection {
  /** One per line. */
  findings: string;
  hint?: string;
}

/** Appends events for the contracts in a directory. Create one at startup. */
export class Outbox {
  /** The directory that has the contracts. */
  readonly directory: string;
  readonly #schemas = new Map<string, Schema>();
  readonly #defaultVersions = new Map<string, number>();

  /**
   * If the directory has no contracts, the one directory below it that has is used. With `newestVersion`, an append
   * without a `version` uses its contract's highest version in the directory.
   */
  constructor(directory: string, { newestVersion = false }: { newestVersion?: boolean } = {}) {
    this.directory = contractsDirectory(directory);
    for (const [name, schema] of schemaTexts(this.directory)) {
      try {
        this.#schemas.set(name, new Schema(schema));
      } catch (error) {
        throw new Error(`${join(this.directory, name + SCHEMA)}: ${error}`, { cause: error });
      }
      const [, contract, version] = /^(.+)\.v(\d+)$/.exec(name) ?? [];
      if (newestVersion && contract) {
        this.#defaultVersions.set(contract, Math.max(Number(version), this.#defaultVersions.get(contract) ?? 1));
      }
    }
  }

  /**
   * Throws `ContractMismatch` if a contract is not published, has another schema there, or is retired, or if there is none.
   *
   * Call it at startup, with a pool, a framework's root object or a transaction. It changes nothing.
   */
  async checkContracts(database: object): Promise<void> {
    await checkPublished(database, Object.fromEntries([...this.#schemas].map(([name, schema]) => [name, schema.sha256])));
  }

  /**
   * Appends an event in the handle's transaction and returns its id.
   *
   * `contract` is an `EventType`, whose schema's input the payload must be, or a contract's name.
   *
   * `sequence` is the aggregate's version, as it comes from the database; omit it or pass `null` to leave the order to
   * the outbox. The aggregate's other writers wait until this transaction ends. A `payload` that is a string is taken
   * as JSON, as it is. In an object, a `bigint` is an integer, and a value that JSON would lose, such as a `Map`, is rejected.
   *
   * Throws `Refused`, or the database's error: `sqlstate(error)` is CS002 while appends are frozen, and 23505 when the
   * event, or one with its sequence and index, exists already.
   */
  append<Payload = object | string>(
    handle: Handle, contract: string | EventType<Payload, unknown>, aggregateId: string, ...rest: AppendArguments<NoInfer<Payload>>
  ): Promise<string>;
  append(
    handle: Handle, contract: string, aggregateId: string, sequence: Sequence, payload: object | string, options?: Options,
  ): Promise<string>;
  async append(handle: Handle, contract: string | EventType, aggregateId: string, ...rest: AppendArguments<unknown>): Promise<string> {
    const [sequence, payload, options] = withSequence(rest);
    if (typeof (options ?? {}) !== "object") {
      return store(handle, APPEND, contract, { findings: "options: must be an object; a sequence goes before the payload" });
    }
    return store(handle, APPEND, contract, this.#call(contract, aggregateId, sequence, payload, options ?? {}));
  }

  /**
   * Stores an event that enters the outbox at `deliverAt`, or at once if that has passed, and returns its id.
   *
   * The handles and errors are those of `append`.
   */
  async schedule<Payload = object | string>(
    handle: Handle,
    deliverAt: Date,
    contract: string | EventType<Payload, unknown>,
    aggregateId: string,
    payload: NoInfer<Payload>,
    options: Omit<Options, "eventIndex"> = {},
  ): Promise<string> {
    return store(handle, SCHEDULE, contract, this.#scheduleCall(deliverAt, contract, aggregateId, payload, options ?? {}));
  }

  /** Cancels a scheduled event in the handle's transaction. Returns false if it is unknown or has entered the outbox. */
  async cancelScheduled(handle: Handle, eventId: string, options: CancelOptions = {}): Promise<boolean> {
    return toBoolean(await invoke(transactionOf(handle), CANCEL, [requestId(eventId), requestId(tenantToCancel(options))]));
  }

  /**
   * Schedules an event in place of the one that is pending under the tenant's `key`, and returns its new id.
   *
   * The handles and errors are those of `schedule`.
   */
  async scheduleByKey<Payload = object | string>(
    handle: Handle,
    key: string,
    deliverAt: Date,
    contract: string | EventType<Payload, unknown>,
    aggregateId: string,
    payload: NoInfer<Payload>,
    options: Omit<Options, "eventIndex" | "eventId"> = {},
  ): Promise<string> {
    let call = this.#scheduleCall(deliverAt, contract, aggregateId, payload, options ?? {});
    if (Array.isArray(call)) {
      call = (call[5] ?? null) === null
        ? [scheduleKey(key), ...call.slice(0, 5), ...call.slice(6)]
        : { findings: "event_id: not allowed for an event with a key" };
    }
    return store(handle, SCHEDULE_BY_KEY, contract, call);
  }

  /**
   * Cancels the event that is pending under the tenant's `key`, in the handle's transaction. Returns false if there is none.
   *
   * Without a tenant, both cancels fail with SQLSTATE CS001 if tenants are required, or if only a tenant has such an event.
   */
  async cancelByKey(handle: Handle, key: string, options: CancelOptions = {}): Promise<boolean> {
    return toBoolean(await invoke(transactionOf(handle), CANCEL_BY_KEY, [scheduleKey(key), requestId(tenantToCancel(options))]));
  }

  /**
   * Appends events in order, in one round trip, and returns their ids.
   *
   * It stores and rejects what `append` would. If one event is rejected, none is stored, and `Refused` has its index.
   */
  appendMany<Payloads extends readonly unknown[]>(handle: Handle, events: NewEvents<Payloads>): Promise<string[]>;
  appendMany(handle: Handle, events: readonly NewEvent[]): Promise<string[]>;
  async appendMany(handle: Handle, events: readonly (NewEvent | NewTypedEvent)[]): Promise<string[]> {
    const transaction = transactionOf(handle);
    const calls = events.map(({ contract, aggregateId, sequence = null, payload, ...options }) =>
      this.#call(contract, aggregateId, sequence, payload, options));

    const refused = (index: number, rejection: Rejection): Refused => refusal(events[index]!.contract, rejection, index);
    const invalid = calls.findIndex((call) => !Array.isArray(call));
    const rejection = calls[invalid] as Rejection | undefined;
    try {
      if (!rejection) {
        const batch = calls.map((call) => Object.fromEntries(ARGUMENTS.map((name, at) => [name, member((call as unknown[])[at])])));
        const ids = await invoke(transaction, APPEND_MANY, [JSON.stringify(batch)]);
        return ids === "" ? [] : ids.split(",");
      }
      await preventCommit(transaction, rejection.findings);
    } catch (error) {
      const { code, message = "", detail, hint = rejection?.hint } = diagnostics(error);
      const index = Number(/at index (\d+)/.exec(message)?.[1] ?? invalid);
      throw code === "CS001" && index >= 0 ? refused(index, { findings: detail, hint }) : error;
    }
    throw refused(invalid, rejection);
  }

  /** The arguments of `SCHEDULE`, or why the event is invalid. */
  #scheduleCall(
    deliverAt: Date, contract: string | EventType, aggregateId: string, payload: unknown, options: Options,
  ): unknown[] | Rejection {
    if (!types.isDate(deliverAt) || Number.isNaN(deliverAt.getTime())) {
      return { findings: "deliver_at: must be a valid Date" };
    }
    const call = this.#call(contract, aggregateId, null, payload, options);
    if (!Array.isArray(call)) {
      return call;
    }
    return call[4] ? { findings: "event_index: not allowed for a scheduled event" } : [deliverAt.toISOString(), ...call.slice(0, 3), ...call.slice(5)];
  }

  /** The arguments of the append, or why the event is invalid. */
  #call(contract: string | EventType, aggregateId: string, sequence: Sequence, payload: unknown, options: Options): unknown[] | Rejection {
    const findings = optionsFinding(contract, options);
    return findings ? { findings } : this.#validate(contractName(contract), aggregateId, sequence, payload, resolveOptions(contract, options));
  }

  #validate(
    contract: string,
    aggregateId: string,
    sequence: Sequence,
    payload: unknown,
    {
      version = this.#defaultVersions.get(contract) ?? 1, eventIndex = 0, eventId, occurredAt, correlationId,
      causationId, traceparent, tracestate, tenantId, ...unknown
    }: Options,
  ): unknown[] | Rejection {
    // Without a compiler, a misspelt tenant would be none.
    if (Object.keys(unknown).length > 0) {
      return { findings: Object.keys(unknown).map((name) => unknownOptionFinding(name, OPTIONS)).join("\n") };
    }

    const schema = this.#schemas.get(`${contract}.v${version}`);
    if (!schema) {
      const findings = `contract, version: ${contract}.v${version}${SCHEMA} is not in the contracts directory`;
      return { findings, hint: unknownContractHint(contract, this.#schemas.keys()) };
    }

    let text: string;
    try {
      const written = writePayload(payload, schema.outline);
      if (written.losses.length > 0) {
        return { findings: schema.describe(written.losses).join("\n"), hint: NOT_JSON };
      }

      text = written.text;
      const findings = schema.check(text);
      if (findings.length > 0) {
        return { findings: findings.join("\n"), hint: payloadHint(contract, version, findings, text, this.#schemas) };
      }
    } catch (error) {
      // A type error names types; a syntax error would quote the text.
      return { findings: `payload: ${error instanceof TypeError ? error.message : "invalid JSON"}`, hint: NOT_JSON };
    }

    // The driver would send another character.
    if (!(aggregateId + text).isWellFormed()) {
      return { findings: "aggregate_id, payload: contains an unpaired UTF-16 surrogate; check for a truncated string" };
    }

    // PostgreSQL would abort the transaction before the append starts, which some frameworks report as a commit.
    const texts = { aggregate_id: aggregateId, sequence, event_id: eventId, tenant_id: tenantId };
    const withNul = Object.entries(texts).filter(([, value]) => typeof value === "string" && value.includes("\0"));
    if (withNul.length > 0) {
      return { findings: withNul.map(([name]) => `${name}: must not contain a NUL character`).join("\n") };
    }

    return [
      contract, aggregateId, text, sequence, eventIndex, version, eventId, occurredAt, requestId(correlationId),
      requestId(causationId), ...traceContext(traceparent, tracestate), tenantId, schema.sha256,
    ];
  }
}

/** Runs a statement that stores one event. If `call` is a rejection, keeps the transaction from committing. */
async function store(handle: Handle, statement: Call, contract: string | EventType, call: unknown[] | Rejection): Promise<string> {
  const transaction = transactionOf(handle);
  try {
    if (Array.isArray(call)) {
      return await invoke(transaction, statement, call);
    }
    await preventCommit(transaction, call.findings);
  } catch (error) {
    const { code, detail, hint } = diagnostics(error);
    throw code === "CS001" ? refusal(contract, { findings: detail, hint: Array.isArray(call) ? hint : call.hint }) : error;
  }
  throw refusal(contract, call);
}

function refusal(contract: string | EventType, { findings, hint }: Rejection, index?: number): Refused {
  return new Refused(contractName(contract), findings.split("\n"), index, hint);
}

/** A key that PostgreSQL would not receive unchanged becomes the empty one, which it rejects. */
function scheduleKey(key: string): string {
  return typeof key === "string" && (key.includes("\0") || !key.isWellFormed()) ? "" : key;
}

/** An argument as a member of a batch. An unpaired surrogate is replaced, as a driver does in a parameter. */
function member(value: unknown): unknown {
  const text = parameter(value);
  return typeof text === "string" ? text.toWellFormed() : (text ?? undefined);
}
