/** Metadata that comes from the request, on every framework. */

import assert from "node:assert/strict";
import { after, beforeEach, test } from "node:test";
import { context, propagation, ROOT_CONTEXT, trace } from "@opentelemetry/api";
import { NodeTracerProvider } from "@opentelemetry/sdk-trace-node";
import { type Handle, type Options, Outbox } from "../src/countersign.js";
import { CONTRACTS, shopDatabase } from "./database.js";
import { FRAMEWORKS } from "./frameworks.js";

const PARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
const { url, column, drop } = await shopDatabase();
const outbox = new Outbox(CONTRACTS);
new NodeTracerProvider().register();
beforeEach(() => column("DELETE FROM countersign.outbox_event"));
after(drop);

/** Appends one event by itself and one in a batch. */
async function appendBothWays(outbox: Outbox, handle: Handle, options: Options): Promise<void> {
  await outbox.append(handle, "shop.order.placed", "a", null, { total: 1 }, { version: 2, ...options });
  await outbox.appendMany(handle, [{ contract: "shop.order.placed", aggregateId: "a", payload: { total: 1 }, version: 2, ...options }]);
}

for (const [name, connect] of Object.entries(FRAMEWORKS)) {
  test(`${name}: trace context defaults to the active span`, async (t) => {
    const framework = connect(url);
    t.after(framework.close);
    const expected: unknown[] = [];
    const append = async (stored: unknown[], options: Options = {}): Promise<void> => {
      await framework.transaction(({ handle }) => appendBothWays(outbox, handle, options));
      expected.push(stored, stored);
    };
    for (const sampled of ["01", "00"]) {
      const caller = propagation.extract(ROOT_CONTEXT, { traceparent: PARENT.slice(0, -2) + sampled, tracestate: "a=1,b=2" });
      await trace.getTracer("shop").startActiveSpan("request", {}, caller, async () => {
        const active: Options = {};
        propagation.inject(context.active(), active);
        await append([active.traceparent, "a=1,b=2"]);
        await append([active.traceparent, "c=3"], { tracestate: "c=3" });
        await append([PARENT, null], { traceparent: PARENT });
        await append([null, null], { traceparent: "" });
        await append([null, null], { traceparent: "\0" });
      });
    }
    await append([null, null]);
    assert.deepEqual(await column("SELECT ARRAY[traceparent, tracestate] FROM countersign.outbox_event ORDER BY position"), expected);
  });
}
