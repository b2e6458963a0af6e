/** What the library logs, stores and responds about a thrown value, which may be anything, and may throw whenever it is read. */

import { getCallSites, inspect, types } from "node:util";
import { isOwn } from "./copies.js";
import { decisionIn, type Reject, type RetryLater } from "./decisions.js";
import type { ReceivedEvent } from "./inbox.js";
import { sqlstate } from "./transactions.js";

const MOST_CAUSES = 8;
const MOST_FRAMES = 5;
const STORED_CHARACTERS = 512;
const SEPARATOR = "; caused by ";
/** The directory of this library's modules. It is unknown in a bundle, which mixes them with the application's. */
const LIBRARY = attempt(() => /^(.*[\\/])failure\.js$/.exec(getCallSites(1)[0]!.scriptName)?.[1]);

/** The members in which the language, Sequelize and Prisma keep an error's causes. */
interface Wrapper {
  cause?: unknown;
  errors?: unknown;
  error?: unknown;
  suppressed?: unknown;
  original?: unknown;
  meta?: { driverAdapterError?: unknown };
}

/** Only `text` has the application's messages, which may quote a payload. */
export class Failure {
  readonly state: string | undefined;
  readonly decision: RetryLater | Reject | undefined;
  /** The types of the error and its causes, with the messages of this library's own errors. */
  readonly summary: string;
  readonly text: string;
  readonly frames: string;

  constructor(readonly error: unknown) {
    const errors = withCauses(error);
    this.state = errors.map((cause) => attempt(() => sqlstate(cause))).find(Boolean);
    this.decision = decisionIn(error);
    this.summary = errors.map(summarize).join(", caused by ") + (this.state ? ` (SQLSTATE ${this.state})` : "");
    this.text = excerpt(errors.map((cause) => attempt(() => describe(cause)) ?? `${typeName(cause)}: (its message cannot be read)`));
    this.frames = attempt(() => frames(error as Error)) ?? "";
  }
}

/** Names an event in a log. */
export function subjectOf(event: ReceivedEvent | undefined): string {
  if (!event) {
    return "an event";
  }

  const details = [event.contract, event.attempt && `attempt ${event.attempt}`].filter(Boolean).join(", ");
  return `event ${JSON.stringify(event.id)}${details && ` (${details})`}`;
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

export function typeName(error: unknown): string {
  const name = attempt((): unknown => (Object.getPrototypeOf(error) as object).constructor.name);
  return typeof name === "string" && name ? name : typeof error;
}

function summarize(error: unknown): string {
  return attempt(() => (isOwn(error) ? `${error.name}: ${error.message}${error.hint ? ` (${error.hint})` : ""}` : undefined)) ?? typeName(error);
}

function describe(error: unknown): string {
  if (typeof error === "string" || error instanceof Error || types.isNativeError(error)) {
    return String(error);
  }

  const { message } = (error ?? {}) as { message?: unknown };
  return typeof message === "string" ? `${typeName(error)}: ${message}` : inspect(error, { depth: 1, breakLength: Infinity });
}

/** The application's first frames. A message may contain lines that look like frames. */
function frames({ stack = "", message }: Error): string {
  const isApplication = (frame: string): boolean => /:\d+\)?$/.test(frame) && !/[( ]node:/.test(frame) && !(LIBRARY && frame.includes(LIBRARY));
  return stack.replace(message, "").match(/\n {4}at .*/g)?.filter(isApplication).slice(0, MOST_FRAMES).join("") ?? "";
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
