/** Reads the data that `JSON.parse` loses. */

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

/** Whether the JSON may have an integer that a `number` cannot hold. */
function mayHaveLargeInteger(json: string): boolean {
  return /[:,[\s]-?\d{16}|^-?\d{16}/.test(json);
}

/** Parses valid JSON as `JSON.parse` does, except that an integer outside the safe range is a `bigint`. */
export function parseExact(json: string): unknown {
  if (!mayHaveLargeInteger(json)) {
    return JSON.parse(json);
  }

  return JSON.parse(json, (_, value: unknown, context?: { source?: string }) => {
    const source = context?.source ?? "";
    return !Number.isSafeInteger(value) && /^-?\d+$/.test(source) ? BigInt(source) : value;
  });
}

/** For each object or array of `parseRounded`, its counterpart from `parseExact`. */
const exactTwins = new WeakMap<object, object>();

/** `JSON.parse` for a validator, which takes no `bigint`. `exactOf` recovers the digits that it rounds off. */
export function parseRounded(json: string): unknown {
  const rounded: unknown = JSON.parse(json);
  const pairs = mayHaveLargeInteger(json) ? [[rounded, parseExact(json)]] : [];
  for (const [value, twin] of pairs) {
    if (typeof value === "object" && value !== null) {
      exactTwins.set(value, twin as object);
      Object.entries(value).forEach(([name, member]) => pairs.push([member, Reflect.get(twin as object, name)]));
    }
  }
  return rounded;
}

/** An object or array of `parseRounded`, with its large integers as `bigint`. */
export function exactOf<Container extends object>(container: Container): Container {
  return (exactTwins.get(container) ?? container) as Container;
}
