/** What a worker logs and stores about a thrown value, which may be anything, and may throw whenever it is read. */

import { inspect, types } from "node:util";
import { sqlstate } from "./transactions.js";

const MOST_CAUSES = 8;
const STORED_CHARACTERS = 512;
const SEPARATOR = "; caused by ";

/** The members in which the language, Sequelize and Prisma keep an error's causes. */
interface Wrapper {
  cause?: unknown;
  errors?: unknown;
  error?: unknown;
  suppressed?: unknown;
  original?: unknown;
  meta?: { driverAdapterError?: unknown };
}

/** Only `text` has messages, which may quote a payload. */
export class Failure {
  readonly state: string | undefined;
  readonly types: string;
  readonly text: string;
  readonly frames: string;

  constructor(readonly error: unknown) {
    const errors = withCauses(error);
    this.state = errors.map((cause) => attempt(() => sqlstate(cause))).find(Boolean);
    this.types = errors.map(typeName).join(", caused by ") + (this.state ? ` (SQLSTATE ${this.state})` : "");
    this.text = excerpt(errors.map((cause) => attempt(() => describe(cause)) ?? `${typeName(cause)}: (its message cannot be read)`));
    this.frames = attempt(() => frames(error as Error)) ?? "";
  }
}

/** Returns nothing if `read` throws. */
export function attempt<Value>(read: () => Value): Value | undefined {
  try {
    return read();
  } catch {
    return undefined;
  }
}

/** The error and its first causes, from the outermost one. */
function withCauses(error: unknown): unknown[] {
  const found = new Set([error]);
  for (const outer of found) {
    for (const cause of attempt(() => directCauses(outer as Wrapper)) ?? []) {
      if ((cause ?? null) !== null && found.size < MOST_CAUSES) {
        found.add(cause);
      }
    }
  }
  return [...found];
}

function directCauses({ cause, errors, error, suppressed, original, meta }: Wrapper): unknown[] {
  const members = Array.isArray(errors) ? (errors as unknown[]).slice(0, MOST_CAUSES) : [];
  return [cause, original, meta?.driverAdapterError, error, suppressed, ...members];
}

function typeName(error: unknown): string {
  const name = attempt((): unknown => (Object.getPrototypeOf(error) as object).constructor.name);
  return typeof name === "string" && name ? name : typeof error;
}

function describe(error: unknown): string {
  if (typeof error === "string" || error instanceof Error || types.isNativeError(error)) {
    return String(error);
  }

  const { message } = (error ?? {}) as { message?: unknown };
  return typeof message === "string" ? `${typeName(error)}: ${message}` : inspect(error, { depth: 1, breakLength: Infinity });
}

/** A message may contain lines that look like frames. */
function frames({ stack = "", message }: Error): string {
  return stack.replace(message, "").match(/\n {4}at .*/g)?.join("") ?? "";
}

/** Joins the parts into text that PostgreSQL can store. It shortens the longest ones, so that each keeps a share. */
function excerpt(parts: string[]): string {
  let room = STORED_CHARACTERS - SEPARATOR.length * (parts.length - 1);
  const shortestFirst = [...parts.entries()].sort(([, a], [, b]) => a.length - b.length);
  for (const [done, [index, part]] of shortestFirst.entries()) {
    parts[index] = part.slice(0, Math.floor(room / (parts.length - done)));
    room -= parts[index].length;
  }
  return parts.join(SEPARATOR).replaceAll(/[\0\p{Surrogate}]/gu, "\ufffd");
}
