/** Reads a Kafka record's metadata from the HTTP headers of a webhook request. */

import { headersByName, type HttpHeaders } from "./http-headers.js";

/** The metadata that a subscription forwards with a record. The webhook's signature does not cover it. */
export interface RecordMetadata {
  /** The forwarded headers, by lower-case name. */
  headers: ReadonlyMap<string, Uint8Array>;
  /** A forwarded header as UTF-8 text. The name's case does not matter. */
  header(name: string): string | undefined;
  /** A CloudEvent's attributes and listed extensions. */
  cloudEvent: ReadonlyMap<string, string>;
  /** The schema's type name, such as an Avro record's full name. */
  schemaType?: string;
  traceparent?: string;
  tracestate?: string;
  /** The number of values that exceeded the request's size limit. */
  omitted: number;
}

/** Decodes the request's headers. */
export function metadataFromWebhook(request: HttpHeaders): RecordMetadata {
  const named = headersByName(request);

  // Proxies drop names with dots or underscores, so those also arrive escaped.
  for (const [name, value] of named) {
    const [, kind, escaped] = /^countersign-escaped-(header|ce)-(.+)$/.exec(name) ?? [];
    if (kind && escaped) {
      named.set(`countersign-${kind}-${percentDecode(escaped.replaceAll("-", "%")).toString()}`, value);
    }
  }

  const decode = (prefix: string): Map<string, Buffer> =>
    new Map([...named].filter(([name]) => name.startsWith(prefix)).map(([name, value]) => [name.slice(prefix.length), percentDecode(value)]));
  const headers = decode("countersign-header-");

  return {
    headers,
    header: (name) => headers.get(name.toLowerCase())?.toString(),
    cloudEvent: new Map([...decode("countersign-ce-")].map(([name, value]) => [name, value.toString()])),
    schemaType: decode("countersign-schema-").get("type")?.toString(),
    traceparent: named.get("traceparent"),
    tracestate: named.get("tracestate"),
    omitted: Number(named.get("countersign-omitted-headers")) || 0,
  };
}

/** `decodeURIComponent` would throw for bytes that are not UTF-8. */
function percentDecode(value: string): Buffer {
  return Buffer.from(value.replaceAll(/%([0-9a-f]{2})/gi, (_, hex: string) => String.fromCharCode(parseInt(hex, 16))), "latin1");
}
