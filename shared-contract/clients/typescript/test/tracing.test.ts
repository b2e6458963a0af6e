/** A handler's span, and the trace of the events that it causes. */

import assert from "node:assert/strict";
import { after, beforeEach, test } from "node:test";
import { context, propagation, ROOT_CONTEXT, SpanKind, SpanStatusCode, trace } from "@opentelemetry/api";
import { InMemorySpanExporter, NodeTracerProvider, SimpleSpanProcessor } from "@opentelemetry/sdk-trace-node";
import pg from "pg";
import { fromKafka, type Handler, Inbox, type Options, Outbox, outsideTransaction, type ReceivedEvent, RetryLater } from "../src/countersign.js";
import { CONTRACTS, shopDatabase } from "./database.js";

const [TRACE, SPAN] = ["0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331"];
const [PARENT, OTHER] = [`00-${TRACE}-${SPAN}-01`, `00-${"1".repeat(32)}-${"2".repeat(16)}-01`];

const { url, column, drop } = await shopDatabase();
const [pool, outbox, exporter] = [new pg.Pool({ connectionString: url }), new Outbox(CONTRACTS), new InMemorySpanExporter()];
const provider = new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] });
provider.register();
after(() => pool.end().then(drop));
beforeEach(() => exporter.reset());

function received(headers: Record<string, string> = { traceparent: PARENT, tracestate: "a=1,b=2" }): ReceivedEvent {
  return fromKafka({ value: Buffer.from("{}"), headers: { "id": crypto.randomUUID(), "correlation-id": "c", ...headers }, timestamp: "0" });
}

const handle = (event: ReceivedEvent, handler: Handler<pg.PoolClient>): Promise<boolean> => new Inbox("billing").handle(pool, event, handler);

function within<Result>(traceparent: string, work: () => Result): Result {
  return context.with(propagation.extract(ROOT_CONTEXT, { traceparent }), work);
}

/** The trace context that an append stores. */
async function stored(options: Options, client?: pg.PoolClient): Promise<unknown> {
  const own = client ?? await pool.connect();
  await (client ? undefined : own.query("BEGIN"));
  const id = await outbox.append(own, "shop.order.placed", "a", { total: 1 }, { version: 2, ...options });
  const { rows } = await own.query<{ trace: string }>("SELECT concat(traceparent, ' ', tracestate) AS trace FROM countersign.outbox_event WHERE event_id = $1", [id]);
  await (client ? undefined : own.query("ROLLBACK").finally(() => own.release()));
  return rows[0]!.trace;
}

test("a handler runs in a consumer span of its event's trace, which its appends continue", async () => {
  const event = received();
  let appended: unknown;
  await within(OTHER, () => handle(event, async (client) => (appended = await stored({ causedBy: event }, client))));
  await handle(event, () => assert.fail("a duplicate"));

  const [span, ...others] = exporter.getFinishedSpans();
  assert.deepEqual([span?.name, span?.kind, span?.parentSpanContext?.spanId, span?.status.code, others], ["process billing", SpanKind.CONSUMER, SPAN, SpanStatusCode.UNSET, []]);
  assert.deepEqual(span?.attributes, {
    "messaging.system": "countersign", "messaging.operation.type": "process", "messaging.operation.name": "process",
    "messaging.destination.subscription.name": "billing", "messaging.message.id": event.id, "messaging.message.conversation_id": "c",
  });
  assert.equal(appended, `00-${TRACE}-${span.spanContext().spanId}-01 a=1,b=2`);
  assert.deepEqual(await column("SELECT count(*) FROM countersign.outbox_event"), ["1"]);
});

test("the active span is the parent if it is in the event's trace, or the event has none", async () => {
  const server = "3".repeat(16);
  for (const event of [received(), received({}), received({ traceparent: "invalid" })]) {
    await within(`00-${TRACE}-${server}-01`, () => handle(event, outsideTransaction(() => undefined)));
  }
  assert.deepEqual(exporter.getFinishedSpans().map((span) => span.parentSpanContext?.spanId), [server, server, server]);
});

test("a span has a failure's type but not its message, and RetryLater is no failure", async () => {
  for (const error of [new RangeError("hunter2"), new RetryLater({ seconds: 1 })]) {
    await assert.rejects(handle(received(), () => Promise.reject(error)), error);
  }
  assert.deepEqual(exporter.getFinishedSpans().map(({ attributes, status, events }) => [attributes["error.type"], status.code, status.message, events]),
    [["RangeError", SpanStatusCode.ERROR, undefined, []], [undefined, SpanStatusCode.UNSET, undefined, []]]);
});

test("causedBy yields to an explicit traceparent, and to an active span in the event's trace", async () => {
  const sameTrace = `00-${TRACE}-${"3".repeat(16)}-01`;
  assert.equal(await stored({ causedBy: received() }), `${PARENT} a=1,b=2`);
  assert.equal(await within(OTHER, () => stored({ causedBy: received() })), `${PARENT} a=1,b=2`);
  assert.equal(await within(sameTrace, () => stored({ causedBy: received() })), `${sameTrace} `);
  assert.equal(await within(OTHER, () => stored({ causedBy: received({}) })), `${OTHER} `);
  assert.equal(await stored({ causedBy: received(), traceparent: OTHER }), `${OTHER} `);
});

test("a tracer that fails does not fail the handler", async (t) => {
  const getTracer = t.mock.method(trace.getTracerProvider(), "getTracer", () => assert.fail());
  assert.equal(await handle(received(), () => undefined), true);
  assert.equal(getTracer.mock.callCount(), 1);
});
