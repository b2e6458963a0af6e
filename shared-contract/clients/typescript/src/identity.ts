/** The identity of a schema, which does not depend on its formatting. */

import { createHash } from "node:crypto";

/** Hashes parsed JSON as shared-contract/golden/README.md specifies. */
export function jsonSha256(value: unknown): string {
  return createHash("sha256").update(encode(value)).digest("hex");
}

function encode(value: unknown): string | Buffer {
  if (typeof value === "number") {
    const bytes = Buffer.alloc(9, "d");
    bytes.writeDoubleBE(value === 0 ? 0 : value, 1); // -0 equals 0
    return bytes;
  }
  if (typeof value === "string") {
    return `s${value}`;
  }
  if (typeof value === "boolean") {
    return value ? "t" : "f";
  }
  if (Array.isArray(value)) {
    return `a${value.map(jsonSha256).join("")}`;
  }
  if (value === null) {
    return "n";
  }

  const members = Object.entries(value as object).map(([name, member]) => jsonSha256(name) + jsonSha256(member));
  return `o${members.sort().join("")}`;
}
