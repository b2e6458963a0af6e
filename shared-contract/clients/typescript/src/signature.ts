/** Creates and verifies the signatures of Standard Webhooks (https://www.standardwebhooks.com). */

import { createHmac, timingSafeEqual } from "node:crypto";

const TOLERANCE_SECONDS = 5 * 60;

/** The key of each line of a subscription's secret. */
export function signingKeys(secret: string): Buffer[] {
  const lines = typeof secret === "string" ? secret.split("\n").map((line) => line.trim()).filter(Boolean) : [];
  const keys = lines.map((line) => Buffer.from(/^(?:whsec_)?([A-Za-z0-9+/]*=*)$/.exec(line)?.[1] ?? "", "base64"));
  if (keys.length === 0 || keys.some((key) => key.length < 24 || key.length > 64)) {
    throw new RangeError("the secret must be 24 to 64 bytes in base64, with or without the prefix whsec_");
  }
  return keys;
}

/** An entry of the header `webhook-signature`. */
export function sign(key: Buffer, id: string, timestamp: string, body: Uint8Array | string): string {
  return `v1,${createHmac("sha256", key).update(`${id}.${timestamp}.`).update(body).digest("base64")}`;
}

/** Why the request is not authentic, or nothing if it is. The text never quotes the request. */
export function signatureProblem(keys: Buffer[], headers: Map<string, string>, body: Uint8Array): string | undefined {
  const [id, timestamp, signatures] = ["id", "timestamp", "signature"].map((name) => headers.get(`webhook-${name}`));
  if (!id || !timestamp || !signatures) {
    return "the request lacks the header webhook-id, webhook-timestamp or webhook-signature";
  }
  if (!/^\d+$/.test(timestamp) || Math.abs(Date.now() / 1000 - Number(timestamp)) > TOLERANCE_SECONDS) {
    return "webhook-timestamp is not within five minutes of this server's time; check both clocks";
  }

  const given = signatures.split(" ").map((signature) => Buffer.from(signature));
  const isSigned = keys.map((key) => Buffer.from(sign(key, id, timestamp, body)))
    .some((expected) => given.some((signature) => signature.length === expected.length && timingSafeEqual(signature, expected)));
  return isSigned ? undefined : "the signature does not match; use the subscription's secret, and pass the body as it was received";
}
