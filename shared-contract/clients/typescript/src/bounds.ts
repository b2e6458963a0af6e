/**
 * Limits the work of validation.
 *
 * References let a small schema apply itself to a small payload an exponential number of times, so their results are
 * cached. A backtracking pattern can be neither cached nor counted, so it runs under a time limit.
 */

import { type Context, createContext, Script } from "node:vm";
import type { Ajv2020, CodeKeywordDefinition, ErrorObject, ValidateFunction } from "ajv/dist/2020.js";
import { resolveRef, SchemaEnv } from "ajv/dist/compile/index.js";
import { callRef } from "ajv/dist/vocabularies/core/ref.js";
import { exactOf } from "./json.js";

export const MAX_FINDINGS = 20;
/** A result that took fewer references is cheaper to compute again than to keep. */
const MIN_CACHED_REFERENCES = 8;
/** Worst-case steps of a payload's patterns that run without the time limit, which costs a thread. */
const MAX_UNTIMED_STEPS = 1e8;

type Location = NonNullable<Parameters<ValidateFunction>[1]>;

interface Result {
  instancePath: string;
  errors: ErrorObject[] | null;
  evaluated: ValidateFunction["evaluated"];
}

/** Validation was abandoned at `value`, so the payload must not be accepted. */
export class TooComplex extends Error {
  constructor(
    limit: string,
    readonly value: unknown,
  ) {
    super(`too complex to validate within the limit of ${limit}; reduce the payload's nesting or simplify the schema`);
  }
}

class NeedsTimeLimit extends Error {}

/** The state of the running validation. Validation is synchronous, so there is at most one. */
class Pass {
  readonly results = new Map<SchemaEnv, Map<unknown, Result>>();
  references = 0;
  position: unknown;

  constructor(public patternSteps: number) {}
}

let pass: Pass | undefined;
let sandbox: Context | undefined;
const RUN_TASK = new Script("task()");

/**
 * Returns the payload's errors; none if it is valid. Throws `TooComplex`.
 *
 * The limit of `seconds` applies if `timed`, or once a pattern needs it.
 */
export function run(validate: ValidateFunction, payload: unknown, seconds: number, timed: boolean): ErrorObject[] {
  const task = (): ErrorObject[] => (validate(payload) ? [] : deepest(validate.errors!));
  const current = (pass = new Pass(timed ? Infinity : MAX_UNTIMED_STEPS));

  try {
    if (!timed) {
      return task();
    }
    sandbox ??= createContext();
    return RUN_TASK.runInContext(Object.assign(sandbox, { task }), { timeout: seconds * 1000 }) as ErrorObject[];
  } catch (error) {
    if (error instanceof NeedsTimeLimit) {
      return run(validate, payload, seconds, true);
    }
    const { code, name } = error as NodeJS.ErrnoException;
    if (code === "ERR_SCRIPT_EXECUTION_TIMEOUT") {
      throw new TooComplex(`${seconds} seconds`, current.position);
    }
    throw name === "RangeError" ? new TooComplex("the call stack", current.position) : error;
  } finally {
    pass = undefined;
    validate.errors = null;
    delete sandbox?.task;
  }
}

/** Replaces `$ref` and `uniqueItems` with equivalents that take linear time. */
export function boundKeywords(ajv: Ajv2020): void {
  const reference = ajv.getKeyword("$ref") as CodeKeywordDefinition;
  const original = reference.code;
  reference.code = (cxt) => {
    const { self, schemaEnv: { root }, baseId } = cxt.it;
    const isRoot = ["#", "#/"].includes(cxt.schema as string) && baseId === root.baseId;
    const target = isRoot ? root : resolveRef.call(self, root, baseId, cxt.schema as string);
    // Ajv inlines a target that has no references of its own.
    if (target instanceof SchemaEnv && !root.meta) {
      callRef(cxt, cxt.gen.scopeValue("validate", { ref: cached(target) }), target);
    } else {
      original(cxt);
    }
  };

  ajv.removeKeyword("uniqueItems");
  ajv.addKeyword({
    keyword: "uniqueItems",
    type: "array",
    schemaType: "boolean",
    validate: (unique: boolean, items: unknown[]) => !unique || new Set(exactOf(items).map(canonical)).size === items.length,
  });
}

/** A pattern that moves validation under the time limit before it matches a text that could take long. */
export function boundPattern(pattern: RegExp): { test(text: string): boolean; toString(): string } {
  const operators = pattern.source.replaceAll(/\\[^1-9k]|\[(\\.|[^\]\\])*\]/gs, "x").replaceAll(/\(\?:|(?<!\))\{\d+\}/g, "");
  const isExponential = /\)[*+{]|\\/.test(operators);

  // Each repetition, and the start, can be at any position; each alternative doubles the attempts.
  const degree = operators.split(/[*+{]/).length;
  const alternatives = 2 ** (operators.split(/[?|]/).length - 1);

  return {
    test(text) {
      if (pass) {
        pass.position = text;
        const steps = isExponential ? Infinity : alternatives * (text.length + 1) ** degree;
        if (pass.patternSteps !== Infinity && (pass.patternSteps -= steps) < 0) {
          throw new NeedsTimeLimit();
        }
      }
      return pattern.test(text);
    },
    // Ajv identifies a pattern by this.
    toString: () => pattern.toString(),
  };
}

/** A function that Ajv can call in place of the target's own. */
function cached(target: SchemaEnv): (value: unknown, location: Location) => boolean {
  const self: { (value: unknown, location: Location): boolean } & Partial<Result> = (value, location) => {
    const current = pass!;
    const before = ++current.references;
    let result = current.results.get(target)?.get(value);

    // Equal scalars share a key, and errors contain their location.
    if (result?.instancePath !== location.instancePath) {
      current.position = value;
      const validate = target.validate as ValidateFunction;
      const errors = validate(value, location) ? null : deepest(validate.errors!);
      result = { instancePath: location.instancePath, errors, evaluated: validate.evaluated };
      if (current.references - before >= MIN_CACHED_REFERENCES) {
        result.evaluated = copy(result.evaluated);
        current.results.set(target, (current.results.get(target) ?? new Map<unknown, Result>()).set(value, result));
      }
    }

    // The caller changes both.
    self.errors = result.errors && [...result.errors];
    self.evaluated = copy(result.evaluated);
    return result.errors === null;
  };
  return self;
}

function copy(evaluated: Result["evaluated"]): Result["evaluated"] {
  if (!evaluated?.dynamicProps && !evaluated?.dynamicItems) {
    return evaluated;
  }
  return { ...evaluated, props: typeof evaluated.props === "object" ? { ...evaluated.props } : evaluated.props };
}

/** Of too many errors it keeps the deepest, which in a recursive union are the cause. */
function deepest(errors: ErrorObject[]): ErrorObject[] {
  if (errors.length <= MAX_FINDINGS) {
    return errors;
  }
  const ranked = [...new Set(errors)].map((error) => ({ error, depth: error.instancePath.split("/").length }));
  return ranked.sort((a, b) => b.depth - a.depth).slice(0, MAX_FINDINGS).map(({ error }) => error);
}

/** A text that is equal for equal JSON values. */
function canonical(value: unknown): string {
  if (Array.isArray(value)) {
    return `[${value.map(canonical).join()}]`;
  }
  if (typeof value === "object" && value !== null) {
    const members = Object.entries(value).map(([name, member]) => `${JSON.stringify(name)}:${canonical(member)}`);
    return `{${members.sort().join()}}`;
  }
  return typeof value === "string" ? JSON.stringify(value) : String(value);
}
