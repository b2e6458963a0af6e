/** Validates payloads, and describes their errors without payload values. */

import { Ajv2020, type ErrorObject, type ValidateFunction } from "ajv/dist/2020.js";
import formats from "ajv-formats";
import { boundKeywords, boundPattern, MAX_FINDINGS, run, TooComplex } from "./bounds.js";
import { jsonSha256 } from "./identity.js";
import { exactOf, parseRounded } from "./json.js";
import { Outline } from "./outline.js";
import type { Loss } from "./payload-writer.js";

/** A longer payload is validated under the time limit, and reports only its first error. */
const LARGE_PAYLOAD_CHARACTERS = 32_768;
/** The time limit is far above what a payload needs, even on a busy machine. */
const BASE_SECONDS = 2;
const CHARACTERS_PER_SECOND = 20_000;
/** An unknown format or keyword is an error. */
const RULES = {
  verbose: true,
  strictTypes: false,
  strictTuples: false,
  code: { regExp: Object.assign((text: string, flags: string) => boundPattern(pattern(text, flags)), { code: "pattern" }) },
};

/** A contract's schema. */
export class Schema {
  readonly sha256: string;
  readonly outline: Outline;
  readonly #source: string;
  /** Dynamic references are not cached. */
  readonly #isDynamic: boolean;
  readonly #firstError: ValidateFunction;
  #allErrors: ValidateFunction | undefined;

  constructor(source: string) {
    this.sha256 = jsonSha256(JSON.parse(source));
    this.#source = source;
    this.#isDynamic = /"\$(dynamic|recursive)Ref"/.test(source);
    this.#firstError = compile(source, false);
    this.outline = new Outline(JSON.parse(source), "certain");
  }

  /** The findings for values that JSON would lose. */
  describe(losses: Loss[]): string[] {
    return [...new Set(losses.map(({ path, problem }) => `${place(path, this.#source)}: ${problem}`))].slice(0, MAX_FINDINGS);
  }

  /** The findings for a payload; none if it is valid. Throws if it is not JSON. */
  check(text: string): string[] {
    const payload = parseRounded(text);
    const isLarge = text.length > LARGE_PAYLOAD_CHARACTERS;
    const seconds = BASE_SECONDS + Math.floor(text.length / CHARACTERS_PER_SECOND);

    try {
      let errors = run(this.#firstError, payload, seconds, isLarge || this.#isDynamic);
      if (errors.length > 0 && !isLarge) {
        this.#allErrors ??= compile(this.#source, true);
        errors = run(this.#allErrors, payload, seconds, true);
      }
      return [...new Set(errors.map((error) => finding(error, this.#source)))];
    } catch (error) {
      if (error instanceof TooComplex) {
        return [`${place(pathTo(error.value, payload, 64) ?? [], this.#source)}: ${error.message}`];
      }
      throw error;
    }
  }
}

function compile(source: string, allErrors: boolean): ValidateFunction {
  // The first compilation has checked the schema.
  const ajv = new Ajv2020({ ...RULES, allErrors, validateSchema: !allErrors });
  formats.default(ajv);
  ajv.addFormat("date-time", isDateTime);
  ajv.removeKeyword("multipleOf");
  ajv.addKeyword({ keyword: "multipleOf", type: "number", schemaType: "number", validate: isMultiple });
  boundKeywords(ajv);
  // An author's own notes, which mean nothing to a validator.
  ajv.addVocabulary([...new Set(source.match(/(?<=")x-[a-z0-9-]+(?="\s*:)/gi))]);
  return ajv.compile(JSON.parse(source) as object);
}

/** The path to the first occurrence of `target`, if it is at most `levels` deep. */
function pathTo(target: unknown, value: unknown, levels: number): string[] | undefined {
  if (value === target) {
    return [];
  }
  for (const [name, child] of typeof value === "object" && value !== null && levels > 0 ? Object.entries(value) : []) {
    const rest = pathTo(target, child, levels - 1);
    if (rest) {
      return [name, ...rest];
    }
  }
  return undefined;
}

/** The usual check also takes PostgreSQL's way to write a time, which other readers refuse. */
function isDateTime(text: string): boolean {
  const { validate } = formats.default.get("date-time") as { validate: (text: string) => boolean };
  return /t.*(z|[+-]\d\d:\d\d)$/i.test(text) && validate(text);
}

/** 0.07 / 0.01 is a little beside 7, and 0.1 + 0.2 is no whole number of cents: other validators hold to the digits. */
function isMultiple(of: number, value: number, _schema?: object, at?: Parameters<ValidateFunction>[1]): boolean {
  const exact: unknown = at?.parentData && Reflect.get(exactOf(at.parentData), at.parentDataProperty);
  if (typeof exact === "bigint" && Number.isInteger(of)) {
    return exact % BigInt(of) === 0n;
  }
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
function finding({ instancePath, keyword, params, schema }: ErrorObject, source: string): string {
  const names = instancePath.split("/").slice(1).map((name) => name.replaceAll("~1", "/").replaceAll("~0", "~"));
  const name = (params.missingProperty ?? params.additionalProperty ?? params.unevaluatedProperty) as string | undefined;
  if (name !== undefined) {
    return `${place([...names, name], source)}: ${keyword}`;
  }
  const bound = keyword === "type" ? [schema].flat().join(" or ") : schema;
  const shown = typeof bound === "string" || typeof bound === "number" ? ` ${bound}` : "";
  return `${place(names, source)}: ${keyword}${shown}`;
}

/** The path of a finding. `source` is the text of the schema, if there is one. */
export function place(names: string[], source = ""): string {
  return ["payload", ...names.map((name) => step(name, source))].join("/");
}

/** One step of a JSON Pointer. Map keys can be payload data, so any name but an identifier or a declared one is `*`. */
function step(name: string, source: string): string {
  const identifier = /^[\w$/-]{0,64}$/.test(name) && name.replaceAll(/\D/g, "").length <= 6;
  return identifier || source.includes(`"${name}"`) ? name.replaceAll("~", "~0").replaceAll("/", "~1") : "*";
}
