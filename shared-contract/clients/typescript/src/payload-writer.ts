/** Serializes a payload as `JSON.stringify` does, except that a `bigint` is an integer and no value is lost silently. */

import { types } from "node:util";

/** A value that JSON would lose. `path` leads to it from the payload. */
export interface Loss {
  path: string[];
  problem: string;
}

/** TypeScript 6, which ESLint uses, does not declare this function. */
const { rawJSON } = JSON as unknown as { rawJSON: (text: string) => object };

/** The payload's JSON, which must not be sent if there are `losses`. Throws as `JSON.stringify` does. */
export function writePayload(payload: unknown): { text: string; losses: Loss[] } {
  if (typeof payload === "string") {
    return { text: payload, losses: [] };
  }

  const losses: Loss[] = [];
  const ancestors: { value: object; name: string }[] = [];
  function replace(this: Record<string, unknown>, name: string, value: unknown): unknown {
    while (ancestors.length > 0 && ancestors.at(-1)!.value !== this) {
      ancestors.pop();
    }

    // An invalid Date's toJSON has already returned null.
    const problem = problemOf(value === null ? this[name] : value, value === null, Array.isArray(this));
    if (problem) {
      losses.push({ path: [...ancestors.map((ancestor) => ancestor.name), name].slice(1), problem });
      return null;
    }

    if (typeof value === "object" && value !== null) {
      ancestors.push({ value, name });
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
    return types.isDate(value) && Number.isNaN(value.getTime()) ? "is an invalid Date; check the value that it was created from" : undefined;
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
  if (type !== "Object") {
    return `has the type ${type}, which JSON writes as {}; convert it to a string, an array or a plain object`;
  }
  return hidesData(value) ? "has only getters or private fields, which JSON omits; give its class a toJSON method, or pass a plain object" : undefined;
}

function hidesData(instance: object): boolean {
  // The last prototype is Object's, which has the getter __proto__.
  for (let type = Reflect.getPrototypeOf(instance); type && Reflect.getPrototypeOf(type); type = Reflect.getPrototypeOf(type)) {
    const hasGetter = Object.values(Object.getOwnPropertyDescriptors(type)).some((member) => "get" in member);
    if (hasGetter || String(type.constructor).includes("this.#")) {
      return true;
    }
  }
  return false;
}
