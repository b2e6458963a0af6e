/** Continues an event's trace, through OpenTelemetry if the application has registered it. Tracing never fails a caller. */

import { decisionIn, RetryLater } from "./decisions.js";
import { attempt, typeName } from "./failure.js";
import type { ReceivedEvent } from "./inbox.js";

/** The parts of OpenTelemetry's API that this module uses. */
interface OpenTelemetry {
  context?: { active(): Context; with<Result>(context: Context, work: () => Result): Result };
  trace?: { getTracer(name: string): { startSpan(name: string, options: object, context: Context): Span } };
}

interface Context {
  getValue(key: symbol): Span | undefined;
  setValue(key: symbol, span: object): Context;
}

interface Span {
  spanContext(): SpanContext;
  setAttribute(name: string, value: string): unknown;
  setStatus(status: { code: number }): unknown;
  end(): void;
}

interface SpanContext {
  traceId: string;
  spanId: string;
  traceFlags: number;
  traceState?: { serialize(): string };
  isRemote?: boolean;
}

// All 1.x copies of @opentelemetry/api in a process share their state through these symbols. Unlike an optional import,
// they also work in a bundle, and where the package manager hides the application's dependencies from this package.
const API = Symbol.for("opentelemetry.js.api.1");
const SPAN = Symbol.for("OpenTelemetry Context Key SPAN");
const [KIND_CONSUMER, STATUS_ERROR] = [4, 2];

const TRACEPARENT = /^(?!ff)[0-9a-f]{2}-(?!0{32})([0-9a-f]{32})-(?!0{16})([0-9a-f]{16})-([0-9a-f]{2})(?:-|$)/;

/** The W3C headers of the active span. */
export function activeHeaders(): [traceparent?: string, tracestate?: string] {
  return attempt((): [string?, string?] => {
    const span = activeSpan();
    return span ? [`00-${span.traceId}-${span.spanId}-${span.traceFlags.toString(16).padStart(2, "0")}`, span.traceState?.serialize()] : [];
  }) ?? [];
}

/** The event's context, unless it has none or the active span is already in its trace. */
export function remoteParent({ traceparent, tracestate }: ReceivedEvent): SpanContext | undefined {
  const [, traceId, spanId = "", flags = ""] = TRACEPARENT.exec(traceparent ?? "") ?? [];
  if (!traceId || traceId === attempt(activeSpan)?.traceId) {
    return undefined;
  }

  const traceState = attempt(() => (tracestate ? new TraceState(tracestate.split(",").map((member) => member.trim())) : undefined));
  return { traceId, spanId, traceFlags: parseInt(flags, 16), traceState, isRemote: true };
}

/** Runs an event's handler in a consumer span. An error's message may quote the payload, so the span gets only its type. */
export async function inConsumerSpan(subscription: string, event: ReceivedEvent, handler: () => Promise<void>): Promise<void> {
  const started = attempt(() => startSpan(subscription, event));
  if (!started) {
    return handler();
  }

  const { span, run } = started;
  try {
    await run(handler);
  } catch (error) {
    if (!(decisionIn(error) instanceof RetryLater)) {
      attempt(() => [span.setAttribute("error.type", typeName(error)), span.setStatus({ code: STATUS_ERROR })]);
    }
    throw error;
  } finally {
    attempt(() => span.end());
  }
}

function startSpan(subscription: string, event: ReceivedEvent): { span: Span; run: (work: () => Promise<void>) => Promise<void> } | undefined {
  const { context, trace } = openTelemetry();
  if (!context || !trace) {
    return undefined;
  }

  const remote = remoteParent(event);
  const parent = remote ? context.active().setValue(SPAN, { spanContext: () => remote, isRecording: () => false }) : context.active();
  const attributes = {
    "messaging.system": "countersign",
    "messaging.operation.type": "process",
    "messaging.operation.name": "process",
    "messaging.destination.subscription.name": subscription,
    "messaging.message.id": event.id,
    ...(event.correlationId && { "messaging.message.conversation_id": event.correlationId }),
  };

  const span = trace.getTracer("countersign").startSpan(`process ${subscription}`, { kind: KIND_CONSUMER, attributes }, parent);
  const active = parent.setValue(SPAN, span);
  return { span, run: (work) => context.with(active, work) };
}

function openTelemetry(): OpenTelemetry {
  return (globalThis as { [API]?: OpenTelemetry })[API] ?? {};
}

function activeSpan(): SpanContext | undefined {
  return openTelemetry().context?.active().getValue(SPAN)?.spanContext();
}

/** OpenTelemetry's interface of this name, over the `key=value` members of a `tracestate` header. */
class TraceState {
  constructor(private readonly members: string[]) {}

  get(key: string): string | undefined {
    return this.members.find((member) => member.startsWith(`${key}=`))?.slice(key.length + 1);
  }

  set(key: string, value: string): TraceState {
    return new TraceState([`${key}=${value}`, ...this.unset(key).members]);
  }

  unset(key: string): TraceState {
    return new TraceState(this.members.filter((member) => !member.startsWith(`${key}=`)));
  }

  serialize(): string {
    return this.members.join();
  }
}
