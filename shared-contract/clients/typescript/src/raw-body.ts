/** Recognizes the bytes of a request or a record that nothing has parsed. */

import { types } from "node:util";

/** A request's body as it was received. */
export type RawBody = Uint8Array | ArrayBuffer | string;

/** It avoids `instanceof`, which fails across realms such as Jest's. */
export function isRaw(value: unknown): boolean {
  return typeof value === "string" || types.isUint8Array(value) || types.isAnyArrayBuffer(value);
}

/**
 * Throws `TypeError` for a parsed or a missing body.
 *
 * @internal The published types must compile without those of Node.js, which declare `Buffer`.
 */
export function rawBody(body: unknown): Buffer {
  if (!isRaw(body)) {
    throw new TypeError("expected the raw request body as bytes or a string; turn off JSON parsing for this route");
  }
  return Buffer.from(body as Uint8Array);
}
