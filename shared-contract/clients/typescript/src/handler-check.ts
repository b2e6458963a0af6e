/** The check of a set of handlers at startup. */

import { recognizeAcrossCopies } from "./copies.js";
import { contractName, isEventType } from "./event-type.js";
import type { HandlerSet } from "./handlers.js";
import { schemaFindings } from "./schema-check.js";
import { sqlstate, toBoolean } from "./transactions.js";

/** A database with only receipts, or with an older schema, lacks the function. */
const CAN_READ = "coalesce(pg_catalog.has_function_privilege(pg_catalog.to_regprocedure('countersign.published_schemas(json)')::oid, 'EXECUTE'), false)";
const PUBLISHED = "countersign.published_schemas($1::text::json)";

/** The handlers would skip events or get wrong values. Each of the `findings` has the cause and the remedy. */
export class HandlerMismatch extends Error {
  static { recognizeAcrossCopies(this, "HandlerMismatch"); }

  override readonly name = "HandlerMismatch";

  constructor(readonly findings: readonly string[]) {
    super(["the handlers do not match their contracts:", ...findings].join("\n"));
  }
}

/** JSON Schemas by names such as `shop.order.placed.v1`. */
type Schemas = Record<string, unknown>;

export interface CheckOptions {
  /** Returns an SQL expression's value as text. */
  evaluate: (expression: string, values: unknown[]) => Promise<string>;
  warn: (message: string) => void;
  /** The schemas of a contracts directory. */
  given?: Schemas;
  requiresContracts?: boolean;
}

/** Throws `HandlerMismatch`. */
export async function checkHandlers<Tx>(handlers: HandlerSet<Tx>, options: CheckOptions): Promise<void> {
  const published = await readPublished(handlers.contracts, options);
  const schemas = { ...published, ...options.given };
  const known = new Set(Object.keys(schemas).map((name) => name.replace(/\.v\d+$/, "")));
  const checksNames = options.requiresContracts && published && known.size > 0;

  const findings = new Set<string>();
  for (const { events, external, unchecked } of handlers.routes) {
    if (checksNames && !external && !known.has(contractName(events))) {
      findings.add(`${contractName(events)}: no contract has this name, so the handler would get no events; correct the name,`
        + " or publish the contract. If it is another team's, pass { external: true } to on");
    }

    if (isEventType(events) && !unchecked) {
      const name = `${events.contract}.v${events.version}`;
      for (const finding of schemaFindings(events.schema, schemas[name])) {
        findings.add(`${name}: ${finding}. If you mean it, pass { unchecked: true } to on`);
      }
    }
  }

  if (findings.size > 0) {
    throw new HandlerMismatch([...findings]);
  }
}

/** Returns nothing after a failure, which must not refuse the handlers. */
async function readPublished(contracts: string[], { evaluate, warn }: CheckOptions): Promise<Schemas | undefined> {
  try {
    return toBoolean(await evaluate(CAN_READ, [])) ? JSON.parse(await evaluate(PUBLISHED, [JSON.stringify(contracts)])) as Schemas : {};
  } catch (error) {
    if (error instanceof TypeError) {
      throw error; // the caller passed no database
    }
    warn(`cannot compare the handlers with the published contracts, because reading those failed: ${sqlstate(error) ?? String(error)}`);
    return undefined;
  }
}
