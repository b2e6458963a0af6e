/** Metadata that comes from the request, on every framework. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { after, beforeEach, test } from "node:test";
import { context, propagation, ROOT_CONTEXT, trace } from "@opentelemetry/api";
import { NodeTracerProvider } from "@opentelemetry/sdk-trace-node";
import { type Handle, type Options, Outbox } from "../src/countersign.js";
import { prepareDatabase, RecordingOutbox } from "../src/testing.js";
import { CONTRACTS, emptyDatabase, ROOT } from "./database.js";
import { FRAMEWORKS } from "./frameworks.js";

const PARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
const golden = readFileSync(join(ROOT, "shared-contract/golden/request-ids.json"), "utf8");
const REQUEST_IDS = new Map((JSON.parse(golden) as { given: string; stored: string }[]).map((one) => [one.given, one.stored]));
REQUEST_IDS.set("a\ud83db", REQUEST_IDS.get("a\0b")!);

const { url, column, drop } = await emptyDatabase();
execFileSync("countersign", ["migrate", "--database", "secret://env/URL"], { env: { ...process.env, URL: url } });
const owner = FRAMEWORKS["pg"]!(url);
const outbox = new Outbox(CONTRACTS);
new NodeTracerProvider().register();
beforeEach(() => owner.transaction(({ handle }) => prepareDatabase(handle, CONTRACTS)));
after(() => owner.close().finally(drop));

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

  test(`${name}: request ids are normalized`, async (t) => {
    const framework = connect(url);
    t.after(framework.close);
    await framework.transaction(async ({ handle }) => {
      for (const id of REQUEST_IDS.keys()) {
        await appendBothWays(outbox, handle, { correlationId: id, causationId: id });
      }
    });
    const stored = await column(`SELECT ARRAY[e::json ->> 'correlationId', e::json ->> 'causationId']
      FROM countersign.outbox_event, convert_from(envelope_bytes, 'UTF8') e ORDER BY position`);
    assert.deepEqual(stored, [...REQUEST_IDS.values()].flatMap((id) => [[id, id], [id, id]]));
  });
}

test("a RecordingOutbox accepts any request id", async () => {
  const recording = new RecordingOutbox(CONTRACTS);
  for (const id of REQUEST_IDS.keys()) {
    await appendBothWays(recording, null as never, { correlationId: id, causationId: id });
  }
  assert.equal(recording.events.length, 2 * REQUEST_IDS.size);
});
