/** What a receiving service needs: a small schema, the event's context, the record's metadata and test helpers. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { Webhook } from "standardwebhooks";
import { fromKafka, fromWebhook, IdentityCollision, metadataFromWebhook } from "../src/countersign.js";
import { prepareDatabase, signedWebhook } from "../src/testing.js";
import { emptyDatabase, ROOT } from "./database.js";
import { FRAMEWORKS } from "./frameworks.js";

const GOLDEN = JSON.parse(readFileSync(join(ROOT, "shared-contract/golden/received.json"), "utf8")) as {
  records: { name: string; headers: Record<string, string>; value: unknown; context: unknown[] }[];
  request_headers: Record<string, string>;
  forwarded_hex: Record<string, string>;
};
const SECRET = `whsec_${"A".repeat(32)}`;

test("reads the context of every format", () => {
  for (const { name, headers, value, context } of GOLDEN.records) {
    const event = fromKafka({ value: Buffer.from(JSON.stringify(value)), headers, timestamp: "0" });
    const read = [event.correlationId, event.causationId, event.occurredAt?.getTime(), event.sequence, event.eventIndex];
    assert.deepEqual(read.map((one) => one ?? null), context, name);
  }
});

test("keeps the payload's exact text in every format", () => {
  for (const text of ['{"id": 1234567890123456789, "payload": [{"data": "\\\\\\"}],:é"}]}', "1.10", '"a:b,"', "[{}]"]) {
    const records = [
      [`{"payload":0,"eventId":"e-1", "p\\u0061yload" : ${text}\n,"aggregate":{"payload":1}}`, {}],
      [`\uFEFF{"id":"data","data":${text}}`, { "content-type": "application/cloudevents+json" }],
      [text, { ce_id: "e-1" }],
      [text, { id: "e-1" }],
    ] as const;
    for (const [value, headers] of records) {
      assert.equal(fromKafka({ value: Buffer.from(value), headers, timestamp: "0" }).payloadText, text);
    }
    assert.equal(fromWebhook(records[0][0]).payloadText, text);
  }
  assert.equal(fromKafka({ value: null, headers: { id: "e-1" }, timestamp: "0" }).payloadText, undefined);
});

test("an integer that a number cannot hold is a bigint in every format", () => {
  const text = '{"ids":[9007199254740991,9007199254740993, -1234567890123456789],"text":"\\": 9007199254740993","float":[1234567890123456.5,1e21]}';
  const payload = { ids: [2 ** 53 - 1, 2n ** 53n + 1n, -1234567890123456789n], text: '": 9007199254740993', float: [1234567890123456.5, 1e21] };
  const records = [
    [`{"eventId":"e-1","aggregate":{},"payload":${text}}`, {}],
    [`{"id":"e-1","data":${text}}`, { "content-type": "application/cloudevents+json" }],
    [text, { ce_id: "e-1" }],
    [text, { id: "e-1" }],
  ] as const;

  for (const [value, headers] of records) {
    assert.deepEqual(fromKafka({ value: Buffer.from(value), headers, timestamp: "0" }).payload, payload);
  }
  assert.deepEqual(fromWebhook(signedWebhook(SECRET, { contract: "a", aggregateId: "a", payload }).body).payload, payload);
});

test("decodes the record metadata", () => {
  for (const request of [GOLDEN.request_headers, new Headers(GOLDEN.request_headers)]) {
    const metadata = metadataFromWebhook(request);
    assert.deepEqual(Object.fromEntries([...metadata.headers].map(([name, value]) => [name, Buffer.from(value).toString("hex")])), GOLDEN.forwarded_hex);
    assert.deepEqual(["X-Tenant", "binary", "empty", "absent"].map((name) => metadata.header(name)), ['a b+"%é', "\uFFFD\0", "", undefined]);
    assert.deepEqual([[...metadata.cloudEvent], metadata.schemaType, metadata.omitted], [[["source", "/bank a"]], "bank.Deposited", 2]);
    assert.deepEqual([metadata.traceparent, metadata.tracestate], [GOLDEN.request_headers["Traceparent"], "a=%41"]);
  }
  assert.equal(metadataFromWebhook({}).omitted, 0);
});

test("the standard library verifies a signed webhook", () => {
  const minimal = { contract: "shop.order.placed", aggregateId: "order-é", payload: { total: 42 } };
  const { body, headers } = signedWebhook(SECRET, {
    ...minimal, sequence: 2n ** 53n - 1n, version: 2, eventId: "e-1", eventIndex: 3, occurredAt: new Date("2026-03-04T05:06:07.890Z"),
    correlationId: "request-1", causationId: "command-1", tenantId: "acme",
  });
  assert.deepEqual(new Webhook(SECRET).verify(body, headers), GOLDEN.records[0]!.value);
  const request = signedWebhook(SECRET, minimal);
  assert.equal(fromWebhook(request.body).correlationId, request.headers["webhook-id"]);
  assert.throws(() => signedWebhook("hunter2", minimal), /24 to 64 bytes/);
});

test("every framework receives and resets with only the receipts", async (t) => {
  const database = await emptyDatabase();
  t.after(database.drop);
  await database.column(execFileSync("countersign", ["migrate", "--only", "receipts", "--sql"], { encoding: "utf8" }));
  for (const [name, connect] of Object.entries(FRAMEWORKS)) {
    const framework = connect(database.url);
    const deliver = (content: string): Promise<boolean> => framework.handle({ id: "e-1", content: Buffer.from(content) }, () => Promise.resolve());
    try {
      await framework.transaction(({ handle }) => prepareDatabase(handle));
      assert.deepEqual([await deliver("a"), await deliver("a")], [true, false], name);
      await assert.rejects(deliver("b"), IdentityCollision);
    } finally {
      await framework.close();
    }
  }
});
