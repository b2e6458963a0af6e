/** Parses a payload with a Standard Schema, and gives each integer the type that the schema expects. */

import { MAX_FINDINGS } from "./bounds.js";
import type { EventType, StandardSchema } from "./event-type.js";
import { InvalidPayload } from "./inbox-errors.js";
import type { ReceivedEvent } from "./inbox.js";
import { place } from "./schema.js";

export const NOT_JSON_INPUT = "JSON has no Date, Map or Set, so declare a time as z.iso.datetime() or z.coerce.date(), and a collection as an array or a record";

/** `expected` is an extension of zod, Valibot and ArkType, and `errors` has the issues of a zod union's alternatives. */
interface Issue {
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined;
  readonly expected?: unknown;
  readonly errors?: unknown;
}

type Result = Awaited<ReturnType<StandardSchema["~standard"]["validate"]>>;

interface Conversion {
  path: string[];
  value: number | bigint;
}

/** Throws `InvalidPayload`. */
export async function readPayload({ contract, version, schema }: EventType, event: ReceivedEvent): Promise<unknown> {
  const result = await validate(schema, event);
  if (!result.issues) {
    return result.value;
  }

  // An issue's message can quote the value.
  const issues: readonly Issue[] = result.issues.slice(0, MAX_FINDINGS);
  const places = new Set(issues.map((issue) => place(pathOf(issue))));
  const remedy = issues.some((issue) => expects(issue, /^(a )?(date|map|set)$/i)) ? `${NOT_JSON_INPUT}; then` : "correct the schema or the producer, and";
  throw new InvalidPayload(`event ${JSON.stringify(event.id)} of ${contract} v${version} does not fit its event type's schema at`
    + ` ${[...places].join(", ")}; ${remedy} retry the event`);
}

/** JSON has one kind of number, so only the schema's issues can tell whether it wants a `number` or a `bigint`. */
async function validate(schema: StandardSchema, { payload, payloadText }: ReceivedEvent): Promise<Result> {
  let result = await schema["~standard"].validate(payload);
  let numbers: Numbers | undefined;

  while (result.issues) {
    numbers ??= new Numbers(payload, payloadText);
    if (!numbers.convert(result.issues)) {
      break;
    }
    result = await schema["~standard"].validate(numbers.payload);
  }
  return result;
}

/** Converts each number of a payload at most once, and only without loss. */
class Numbers {
  readonly #converted = new Set<string>();
  #sources: unknown;

  constructor(public payload: unknown, private readonly text: string | undefined) {}

  /** Returns whether it has changed a number. */
  convert(issues: readonly Issue[]): boolean {
    const conversions = issues.flatMap((issue) => this.#conversions(issue, []) ?? []);
    if (conversions.length > 0 && this.#converted.size === 0) {
      this.payload = structuredClone(this.payload); // the caller's event stays as it is
    }

    for (const { path, value } of conversions) {
      this.#converted.add(JSON.stringify(path));
      Reflect.set(at(this, ["payload", ...path].slice(0, -1)) as object, path.at(-1) ?? "payload", value);
    }
    return conversions.length > 0;
  }

  /** The conversions that would resolve an issue, or nothing. */
  #conversions(issue: Issue, parent: string[]): Conversion[] | undefined {
    const path = [...parent, ...pathOf(issue)];
    if (Array.isArray(issue.errors) && issue.errors.every(Array.isArray)) {
      const alternatives = (issue.errors as Issue[][]).map((issues) => issues.map((inner) => this.#conversions(inner, path)));
      return alternatives.find((alternative) => alternative.every((one) => one !== undefined))?.flat();
    }

    const given = this.#converted.has(JSON.stringify(path)) ? undefined : at(this.payload, path);
    const value = typeof given === "number" && expects(issue, /\bbigint\b/) ? this.#toBigInt(given, path)
      : typeof given === "bigint" && expects(issue, /\bnumber\b/) ? toNumber(given) : undefined;
    return value === undefined ? undefined : [{ path, value }];
  }

  /** The number may have been rounded, so its text decides. */
  #toBigInt(number: number, path: string[]): bigint | undefined {
    this.#sources ??= JSON.parse(this.text ?? "{}", (_, value: unknown, context?: { source?: string }) => context?.source ?? value);
    const source = String(at(this.#sources, path));
    if (Number(source) === number) {
      return Number.isFinite(number) ? integerOf(source) : undefined;
    }
    return Number.isSafeInteger(number) ? BigInt(number) : undefined;
  }
}

/** The double that is this integer, or that is written with these digits. */
function toNumber(integer: bigint): number | undefined {
  const number = Number(integer);
  return Number.isFinite(number) && (BigInt(number) === integer || integerOf(String(number)) === integer) ? number : undefined;
}

/** The value of a finite JSON number, if it is an integer. */
function integerOf(text: string): bigint | undefined {
  const [, whole, fraction = "", exponent = "0"] = /^(-?\d+)(?:\.(\d+))?(?:e(.+))?$/i.exec(text) ?? [];
  const digits = `${whole}${fraction}`.replace(/0+$/, "");
  if (whole === undefined || /^-?$/.test(digits)) {
    return whole === undefined ? undefined : 0n;
  }

  const zeros = whole.length + Number(exponent) - digits.length;
  return zeros < 0 ? undefined : BigInt(digits) * 10n ** BigInt(zeros);
}

function expects({ expected }: Issue, type: RegExp): boolean {
  return typeof expected === "string" && type.test(expected);
}

function pathOf({ path = [] }: Issue): string[] {
  return Array.from(path, (step) => String(typeof step === "object" ? step.key : step));
}

function at(root: unknown, path: string[]): unknown {
  return path.reduce((value, name): unknown => (Object.hasOwn(Object(value) as object, name) ? Reflect.get(Object(value) as object, name) : undefined), root);
}
