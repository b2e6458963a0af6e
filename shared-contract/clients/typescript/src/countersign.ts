/**
 * Appends events to the outbox, in the transaction that you already have.
 *
 * After a refusal that transaction cannot commit, also when the caller ignores the error.
 */

import { createHash } from "node:crypto";
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { Ajv2020, type ErrorObject, type ValidateFunction } from "ajv/dist/2020.js";
import formats from "ajv-formats";
import type { ClientBase } from "pg";

const APPEND = "SELECT countersign.append($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14) AS id";
/** Its only answer is an error, which leaves the transaction nothing but to roll back. */
const REFUSE = "SELECT countersign.refuse($1) AS id";
/** An unknown format or keyword is an error. */
const RULES = {
  allErrors: true,
  verbose: true,
  strictTypes: false,
  strictTuples: false,
  code: { regExp: Object.assign(pattern, { code: "pattern" }) },
};
const SCHEMA = ".schema.json";

/** What can be said of an event beside its payload. */
export interface Options {
  /** Of the contract; 1 unless said. */
  version?: number;
  /** The event's place among those of one sequence; 0 unless said. */
  eventIndex?: number;
  /** A new one unless said. */
  eventId?: string;
  /** Now unless said. */
  occurredAt?: Date;
  /** Groups the events of one workflow; the event's own id unless said. */
  correlationId?: string;
  causationId?: string;
  /** W3C Trace Context. */
  traceparent?: string;
  tracestate?: string;
  tenantId?: string;
}

/** The event breaks a rule: everything that is wrong, by place and rule, never with a value. */
export class Refused extends Error {
  override readonly name = "Refused";

  constructor(
    contract: string,
    readonly findings: readonly string[],
  ) {
    super(`${contract} is refused: ${findings.join("; ")}`);
  }
}

/** The contracts of a folder, ready to append. Make one when the program starts. */
export class Outbox {
  readonly #schemas = new Map<string, { validate: ValidateFunction; sha256: string }>();

  constructor(contracts: string) {
    for (const file of readdirSync(contracts).filter((name) => name.endsWith(SCHEMA))) {
      // What is published does not depend on how the files were checked out.
      const schema = readFileSync(join(contracts, file), "utf8").replaceAll("\r\n", "\n");
      const ajv = new Ajv2020(RULES);
      formats.default(ajv);
      ajv.addFormat("date-time", isDateTime);
      ajv.removeKeyword("multipleOf");
      ajv.addKeyword({ keyword: "multipleOf", type: "number", schemaType: "number", validate: isMultiple });
      // An author's own notes, which mean nothing to a validator.
      ajv.addVocabulary([...new Set(schema.match(/(?<=")x-[a-z0-9-]+(?="\s*:)/gi))]);
      try {
        const sha256 = createHash("sha256").update(schema).digest("hex");
        this.#schemas.set(file.slice(0, -SCHEMA.length), { validate: ajv.compile(JSON.parse(schema)), sha256 });
      } catch (error) {
        throw new Error(`${join(contracts, file)}: ${error}`, { cause: error });
      }
    }
  }

  /**
   * Appends an event in the client's transaction and returns its id.
   *
   * `sequence` is the aggregate's version, as it comes from the database; `null` leaves the order to the outbox.
   * Append after the statement that locks or changes the aggregate's row. A `payload` that is a string is taken
   * as JSON, as it is.
   *
   * Throws `Refused`, or the database's error: its `code` is CS002 while appends are frozen, and 23505 when the
   * event, or one with its sequence and index, exists already.
   */
  async append(
    client: ClientBase,
    contract: string,
    aggregateId: string,
    sequence: number | bigint | string | null,
    payload: object | string,
    options: Options = {},
  ): Promise<string> {
    // Older drivers do not tell.
    if (client.getTransactionStatus?.() === "I") {
      throw new Error("append needs the transaction that writes the business row: BEGIN comes first");
    }
    const [text, values] = this.#call(contract, aggregateId, sequence, payload, options ?? {});
    try {
      const { rows } = await client.query<{ id: string }>(text, values);
      return rows[0]!.id;
    } catch (error) {
      const { code, detail = "" } = error as { code?: string; detail?: string };
      throw code === "CS001" ? new Refused(contract, detail.split("\n")) : error;
    }
  }

  /** The statement to run: the append, or the refusal that keeps the transaction from committing. */
  #call(
    contract: string,
    aggregateId: string,
    sequence: number | bigint | string | null,
    payload: object | string,
    {
      version = 1, eventIndex = 0, eventId, occurredAt, correlationId, causationId, traceparent, tracestate, tenantId,
      ...unknown
    }: Options,
  ): [string, unknown[]] {
    // Without a compiler, a misspelt tenant would be none.
    if (Object.keys(unknown).length > 0) {
      return [REFUSE, [Object.keys(unknown).map((name) => `${name}: no such option`).join("\n")]];
    }
    const schema = this.#schemas.get(`${contract}.v${version}`);
    if (!schema) {
      return [REFUSE, [`contract, version: the folder has no ${contract}.v${version}${SCHEMA}`]];
    }
    let text: string;
    try {
      text = typeof payload === "string" ? payload : JSON.stringify(payload);
      if (!schema.validate(JSON.parse(text))) {
        return [REFUSE, [schema.validate.errors!.map(finding).join("\n")]];
      }
    } catch (error) {
      // A type error names types; a syntax error would quote the text.
      return [REFUSE, [`payload: ${error instanceof TypeError ? error.message : "it is not JSON"}`]];
    }
    // The driver would send another character.
    if (/\p{Surrogate}/u.test(aggregateId + text)) {
      return [REFUSE, ["aggregate_id, payload: half of a surrogate pair, as when a text was cut"]];
    }
    return [APPEND, [
      contract, aggregateId, text, sequence, eventIndex, version, eventId, occurredAt, correlationId, causationId,
      traceparent, tracestate, tenantId, schema.sha256,
    ]];
  }
}

/** The usual check also takes PostgreSQL's way to write a time, which other readers refuse. */
function isDateTime(text: string): boolean {
  const { validate } = formats.default.get("date-time") as { validate: (text: string) => boolean };
  return /t.*(z|[+-]\d\d:\d\d)$/i.test(text) && validate(text);
}

/** 0.07 / 0.01 is a little beside 7, and 0.1 + 0.2 is no whole number of cents: other validators hold to the digits. */
function isMultiple(of: number, value: number): boolean {
  return value % of === 0 || Number((Math.round(value / of) * of).toPrecision(15)) === value;
}

/** Some patterns, such as `\-` outside of brackets, are none with Unicode's rules. */
function pattern(text: string, flags: string): RegExp {
  try {
    return new RegExp(text, flags);
  } catch {
    return new RegExp(text);
  }
}

/** Pointer, rule and bound. */
function finding({ instancePath, keyword, params, schema }: ErrorObject): string {
  const name: string | undefined = params.missingProperty ?? params.additionalProperty ?? params.unevaluatedProperty;
  if (name !== undefined) {
    return `payload${instancePath}/${name.replaceAll("~", "~0").replaceAll("/", "~1")}: ${keyword}`;
  }
  const bound = keyword === "type" ? [schema].flat().join(" or ") : schema;
  const shown = typeof bound === "string" || typeof bound === "number" ? ` ${bound}` : "";
  return `payload${instancePath}: ${keyword}${shown}`;
}
