/** Serializes a payload as `JSON.stringify` does, except that a `bigint` is an integer and no value is lost silently. */

import { types } from "node:util";
import { classesOf, hasPrivateState, hidesMember } from "./hidden-state.js";
import { Outline } from "./outline.js";

/** A value that JSON would lose. `path` leads to it from the payload. */
export interface Loss {
  path: string[];
  problem: string;
}

/** An object or array that is being written, and its name in its parent. */
interface Ancestor {
  value: object;
  name: string;
}

/** TypeScript 6, which ESLint uses, does not declare this function. */
const { rawJSON } = JSON as unknown as { rawJSON: (text: string) => object };

/** The payload's JSON, which must not be sent if there are `losses`. Throws as `JSON.stringify` does. */
export function writePayload(payload: unknown, contract = new Outline({}, "certain")): { text: string; losses: Loss[] } {
  if (typeof payload === "string") {
    return { text: payload, losses: [] };
  }

  const losses: Loss[] = [];
  const ancestors: Ancestor[] = [];
  function replace(this: Record<string, unknown>, name: string, value: unknown): unknown {
    while (ancestors.length > 0 && ancestors.at(-1)!.value !== this) {
      ancestors.pop();
    }

    // An invalid time's toJSON has already returned null.
    const problem = problemOf(value === null ? this[name] : value, value === null, Array.isArray(this));
    if (problem) {
      losses.push({ path: [...ancestors.map((ancestor) => ancestor.name), name].slice(1), problem });
      return null;
    }

    if (typeof value === "object" && value !== null) {
      ancestors.push({ value, name });
      losses.push(...hiddenData(value, ancestors, contract));
    }
    return typeof value === "bigint" ? rawJSON(String(value)) : value;
  }

  const text = JSON.stringify(payload, replace) as string | undefined;
  if (text === undefined) {
    throw new TypeError(`expected an object or JSON text, not ${typeof payload}`);
  }
  return { text, losses };
}

function problemOf(value: unknown, isNull: boolean, isElement: boolean): string | undefined {
  if (isNull) {
    return isInvalidTime(value) ? "is an invalid Date or time; check the value that it was created from" : undefined;
  }
  if (typeof value === "number" || types.isNumberObject(value)) {
    return Number.isFinite(Number(value)) ? undefined : "is NaN or infinite, which JSON cannot represent; check its calculation, or pass null";
  }

  // An object's own methods are not data, but an array would get null.
  if (typeof value === "symbol" || (typeof value === "function" && isElement)) {
    return `is a ${typeof value}, which JSON cannot represent; pass a plain value`;
  }
  return typeof value === "object" && value !== null && !Array.isArray(value) ? problemOfObject(value) : undefined;
}

function problemOfObject(value: object): string | undefined {
  if (typeof (value as { then?: unknown }).then === "function") {
    return "is a promise or a query; await it";
  }
  if (types.isMap(value)) {
    return "is a Map, whose entries JSON omits; convert it with Object.fromEntries";
  }
  if (types.isSet(value)) {
    return "is a Set, whose elements JSON omits; convert it with Array.from";
  }
  if (Error.isError(value)) {
    return "is an Error, whose message JSON omits; pass the members that you need";
  }
  if (types.isBoxedPrimitive(value) || types.isTypedArray(value) || Object.keys(value).length > 0) {
    return undefined;
  }

  const type = Object.prototype.toString.call(value).slice("[object ".length, -1);
  return type === "Object" ? undefined : `has the type ${type}, which JSON writes as {}; convert it to a string, an array or a plain object`;
}

/** Day.js, Luxon and Moment have `isValid`. */
function isInvalidTime(value: unknown): boolean {
  try {
    const { isValid } = (value ?? {}) as { isValid?: unknown };
    const saysSo = (typeof isValid === "function" ? (isValid as () => unknown).call(value) : isValid) === false;
    return (saysSo || types.isDate(value)) && Number.isNaN((value as object).valueOf());
  } catch {
    return false;
  }
}

/** A getter or a private field is often not meant to be sent, so the contract decides. `ancestors` ends with the instance. */
function hiddenData(instance: object, ancestors: Ancestor[], contract: Outline): Loss[] {
  const classes = Array.isArray(instance) ? [] : classesOf(instance);
  if (classes.length === 0) {
    return [];
  }

  const path = ancestors.slice(1).map(({ name }) => name);
  const place = path.reduce((outline, name, index) =>
    (Array.isArray(ancestors[index]!.value) ? outline.element(Number(name)) : outline.member(name)), contract);
  const remedy = "which JSON omits; give its class a toJSON method, or pass a plain object";

  const hidden = place.declared().filter((name) => hidesMember(instance, name));
  if (hidden.length > 0 || Object.keys(instance).length > 0 || place.isEmpty()) {
    return hidden.map((name) => ({ path: [...path, name], problem: `is a getter or an inherited member, ${remedy}` }));
  }

  // The state of an event's base class, such as an id, is not its payload.
  const owners = path.length === 0 ? classes.slice(0, 1) : classes;
  return owners.some((owner) => hasPrivateState(instance, owner)) ? [{ path, problem: `has only private fields, ${remedy}` }] : [];
}
