/** Deals with the data that `JSON.parse` and `JSON.stringify` lose. */

import { types } from "node:util";

/** The exact text of a top-level member of a valid JSON object. As in `JSON.parse`, the last of a name counts. */
export function memberText(json: string, name: string): string | undefined {
  let [depth, start, colon] = [0, 0, 0];
  let found: string | undefined;

  for (let at = 0; at < json.length; at++) {
    const character = json[at];
    if (character === '"') {
      for (at++; at < json.length && json[at] !== '"'; at++) {
        at += json[at] === "\\" ? 1 : 0;
      }
    } else if (character === "{" || character === "[") {
      start = ++depth === 1 ? at + 1 : start;
    } else if (depth > 1) {
      depth -= character === "}" || character === "]" ? 1 : 0;
    } else if (character === ":") {
      colon = at;
    } else if (character === "," || character === "}") {
      if (colon > start && JSON.parse(json.slice(start, colon)) === name) {
        found = json.slice(colon + 1, at).trim();
      }
      start = at + 1;
    }
  }
  return found;
}

/** The path and a description of each value that `JSON.stringify` writes as `{}` or `null`, although it is neither. */
export function* lossyValues(value: unknown, path: string[] = []): Generator<[string[], string]> {
  if ((typeof value === "number" || types.isDate(value)) && !Number.isFinite(Number(value))) {
    yield [path, "NaN, an infinity or an invalid Date, which is sent as null"];
  } else if (typeof value === "object" && value !== null && typeof (value as { toJSON?: unknown }).toJSON !== "function") {
    const members = Object.entries(value);
    const type = Object.prototype.toString.call(value).slice("[object ".length, -1);
    if (members.length === 0 && type !== "Object" && JSON.stringify(value) === "{}") {
      yield [path, `of the type ${type}, which is sent as {}`];
    }
    for (const [name, member] of members) {
      yield* lossyValues(member, [...path, Array.isArray(value) ? "*" : name]);
    }
  }
}
