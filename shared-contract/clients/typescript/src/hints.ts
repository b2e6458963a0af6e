/**
 * The cause and the remedy of common mistakes. `golden/hints.json` has the texts that all the libraries share.
 *
 * A hint names fields and types, and never a payload's values.
 */

import type { Schema } from "./schema.js";

export const NOT_JSON = "the payload is not JSON; pass an object whose values JSON can represent, or valid JSON text";

export const OTHER_RULE = "each finding names a field and the schema's rule that it breaks;"
  + " add or correct the field, or change the rule in a new version of the contract";

interface Violation {
  place: string;
  rule: string;
}

/** Sets the error's `hint`, and adds it to the stack, which is all that many loggers print. The message stays as it is. */
export function withHint<Failure>(error: Failure, hint: string | undefined): Failure {
  if (hint && typeof error === "object" && error !== null) {
    // Unlike an assignment, this does not throw for a frozen error.
    Reflect.set(error, "hint", hint);
    addToStack(error, hint);
  }
  return error;
}

/** Inserts the hint between the error's message and its frames. */
export function addToStack(error: Partial<Error>, hint: string): void {
  const stack = (error.stack ?? "").replace(/\n {4}at |$/, (frames) => `\nHint: ${hint}${frames}`);
  if (!Reflect.set(error, "stack", stack)) {
    Reflect.defineProperty(error, "stack", { value: stack }); // postgres.js 3 leaves the stack read-only
  }
}

/** Explains the SQLSTATE of a statement that could not call its function. */
export function setupHint(state: string | undefined, statement: string): string | undefined {
  if (statement.includes("countersign.prepare_test_database")) {
    return undefined; // it needs the schema's owner, and not a role
  }

  const receives = /countersign\.(try_)?receive/.test(statement);
  const claims = /countersign\.(take_requests|check_worker)/.test(statement);
  const role = receives || claims || statement.includes("countersign.next_test_event") ? "countersign_consumer" : "countersign_business";
  const migrate = `run \`countersign migrate\`${receives ? ", with `--only receipts` if the database only receives events" : ""}`
    + (claims ? "; a worker must connect to the database of `countersign serve`" : "");

  switch (state) {
    case "3F000":
      return `this database has no Countersign schema; check the database's name, and ${migrate}`;
    case "42883":
      return `the Countersign schema is incomplete or older than this library; ${migrate}`
        + ". If your own migration tool installs the schema, add a new migration file from `countersign migrate --sql`";
    case "42501":
      return `the database user lacks the role ${role}; run \`GRANT ${role} TO your_user\` as an administrator`;
    default:
      return undefined;
  }
}

/** Explains a contract version that is not among the `stems`, which are names such as `shop.order.placed.v1`. */
export function unknownContractHint(contract: string, stems: Iterable<string>): string {
  const known = [...stems].sort().flatMap((stem) => {
    const [, name, version] = /^(.+)\.v(\d+)$/.exec(stem) ?? [];
    return name ? [{ name, version: Number(version), distance: editDistance(String(contract), name) }] : [];
  });
  if (known.length === 0) {
    return "the contracts directory has no contracts; check its path, and that your build includes it";
  }

  const versions = known.filter(({ name }) => name === contract).map(({ version }) => version).sort((a, b) => a - b);
  if (versions.length > 0) {
    return `the contracts directory has only these versions of ${contract}: ${versions.join(", ")};`
      + " append with one of them, or add the version with `countersign contracts add`";
  }

  const nearest = known.reduce((best, next) => (next.distance < best.distance ? next : best));
  if (3 * nearest.distance > nearest.name.length) {
    return `no contract has a similar name; check the order of the arguments, and pass a name such as ${nearest.name},`
      + " not a topic or an id, or add the contract with `countersign contracts add`";
  }
  return `the nearest name in the contracts directory is ${nearest.name};`
    + " correct the name, or add the contract with `countersign contracts add`";
}

/** The finding for an option that is not among the `known` ones. */
export function unknownOptionFinding(name: string, known: readonly string[]): string {
  const letters = (text: string): string => text.replaceAll(/[_-]/g, "").toLowerCase();
  const meant = known.find((option) => editDistance(letters(name), letters(option)) <= 2);
  return `${name}: no such option; ${meant ? `did you mean ${meant}?` : `the options are ${known.join(", ")}`}`;
}

/** Explains the findings of the payload `text`, with a line for each kind of mistake. `schemas` are by their stems. */
export function payloadHint(
  contract: string, version: number, findings: readonly string[], text: string, schemas: ReadonlyMap<string, Schema>,
): string | undefined {
  const violations = findings.map((finding) => {
    const colon = finding.lastIndexOf(": ");
    return { place: finding.slice(0, colon), rule: finding.slice(colon + 2) };
  });
  const hints = [undeclaredHint(contract, version, violations, text, schemas), typeHint(violations, text), timeHint(violations)];
  return hints.filter(Boolean).join("\n") || undefined;
}

/** Explains a webhook body that is not an event envelope. */
export function bodyHint(body: Buffer): string {
  let cause: string;
  try {
    cause = `the body has the JSON type ${jsonType(JSON.parse(body.toString()))}, and is not an envelope`;
  } catch {
    cause = body.length > 0 ? "the body is not JSON" : "the body is empty";
  }
  return `${cause}; pass the whole request body as it was received, before anything else reads or encodes it`;
}

function undeclaredHint(contract: string, version: number, violations: Violation[], text: string, schemas: ReadonlyMap<string, Schema>): string | undefined {
  const fields = violations.filter(({ rule }) => /^(additional|unevaluated)Properties$/.test(rule)).map(({ place }) => place);
  if (fields.length === 0) {
    return undefined;
  }

  const cause = `version ${version} of ${contract} does not declare ${fields.join(", ")}`;
  const newer = [...schemas.keys()].filter((stem) => stem.startsWith(`${contract}.v`)).map((stem) => Number(stem.slice(contract.length + 2)))
    .filter((other) => other > version).sort((a, b) => a - b);
  if (newer.length === 0) {
    return `${cause}; remove each undeclared field, or if the model has gained a field, add version ${Number(version) + 1}`
      + " with `countersign contracts add`, and append with that version";
  }

  const accepting = newer.find((other) => schemas.get(`${contract}.v${other}`)?.check(text).length === 0);
  return accepting
    ? `${cause}; version ${accepting} accepts the payload, so set that version in the event type or the append`
    : `${cause}; remove each undeclared field, or append with a version that declares it`;
}

function typeHint(violations: Violation[], text: string): string | undefined {
  for (const { place, rule } of violations.filter((violation) => violation.rule.startsWith("type "))) {
    // With more findings at or below the place, this one may be about one alternative of a union.
    const isAlone = violations.filter((other) => `${other.place}/`.startsWith(`${place}/`)).length === 1;
    const value = isAlone ? valueAt(place, text) : undefined;
    if (value === undefined) {
      continue;
    }

    const cause = `${place} has the JSON type ${jsonType(value)}, but the schema requires ${rule.slice("type ".length)}`;
    return place === "payload"
      ? `${cause}; pass an object, and do not encode it as JSON twice`
      : `${cause}; convert the value to the schema's type, or change that type in a new version of the contract`;
  }
  return undefined;
}

function timeHint(violations: Violation[]): string | undefined {
  const place = violations.find(({ rule }) => rule === "format date-time")?.place;
  return place && `${place} is not an RFC 3339 time with a UTC offset; give the time a zone, and write it like 2026-01-31T09:30:00Z`;
}

/** The value at a finding's place, or undefined if the place has a hidden name. */
function valueAt(place: string, text: string): unknown {
  let value: unknown = JSON.parse(text);
  for (const step of place.split("/").slice(1)) {
    value = (value as Record<string, unknown> | undefined)?.[step.replaceAll("~1", "/").replaceAll("~0", "~")];
  }
  return value;
}

function jsonType(value: unknown): string {
  if (value === null) {
    return "null";
  }
  return Array.isArray(value) ? "array" : typeof value;
}

/** The Levenshtein distance. */
function editDistance(left: string, right: string): number {
  let row = Array.from({ length: right.length + 1 }, (_, index) => index);
  for (const character of left) {
    const previous = row;
    row = [previous[0]! + 1];
    for (let index = 0; index < right.length; index++) {
      row.push(Math.min(row[index]! + 1, previous[index + 1]! + 1, previous[index]! + Number(character !== right[index])));
    }
  }
  return row.at(-1)!;
}
