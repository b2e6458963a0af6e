/** Prepares the metadata that comes from the application's request, or from the event that it is handling. */

import { createHash } from "node:crypto";
import type { ReceivedEvent } from "./inbox.js";
import { activeHeaders, remoteParent } from "./tracing.js";

/** The W3C headers to send. Without a `traceparent`, the active OpenTelemetry span supplies the missing ones. */
export function traceContext(traceparent: unknown, tracestate: unknown): [string | undefined, string | undefined] {
  const [parent, state] = traceparent === undefined || traceparent === null ? activeHeaders() : [traceparent];
  return [traceHeader(parent), traceHeader(tracestate ?? state)];
}

/** Replaces the characters that PostgreSQL cannot receive. The database then normalizes or rejects the id. */
export function requestId(id: unknown): unknown {
  return typeof id === "string" ? id.replaceAll(/[\0\p{Surrogate}]/gu, "\uFFFD") : id;
}

/** The options of an event that `cause` has caused. A tenant is never normalized, which would make it another. */
export function inheritedOptions(cause: ReceivedEvent): { correlationId: string; causationId: string; tenantId?: string } {
  const ids = { correlationId: normalized(cause.correlationId || cause.id), causationId: normalized(cause.id) };
  return cause.tenantId ? { ...ids, tenantId: cause.tenantId } : ids;
}

/** The trace context of an event that `cause` has caused. It is empty if the active span supplies it. */
export function inheritedTrace(cause: ReceivedEvent): { traceparent?: string; tracestate?: string } {
  return remoteParent(cause) ? { traceparent: cause.traceparent, tracestate: cause.tracestate } : {};
}

/** Does what `countersign.normalize_request_id` does, which a strict outbox does not call. */
function normalized(given: string): string {
  const id = requestId(given) as string;
  if (/^[A-Za-z0-9][\w.:-]{0,127}$/.test(id)) {
    return id;
  }

  const prefix = id.replaceAll(/[^\w.:-]/gu, "_").slice(0, 64);
  return `${prefix}-${createHash("sha256").update(id).digest("hex").slice(0, 16)}`.replace(/^[._:-]+/, "");
}

/** Drops a trace header that the driver might not send. The database normalizes the others. */
function traceHeader(value: unknown): string | undefined {
  const text = Buffer.isBuffer(value) ? value.toString("latin1") : value; // as Kafka clients give headers
  return typeof text === "string" && !/[^\t -~]/.test(text) ? text : undefined;
}
