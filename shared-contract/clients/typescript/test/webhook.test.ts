/** `Inbox.handleWebhook`. */

import assert from "node:assert/strict";
import { after, beforeEach, test } from "node:test";
import pg from "pg";
import { Webhook } from "standardwebhooks";
import { type Handler, type HttpHeaders, Inbox, InboxError, isPermanentFailure, Outbox, type ReceivedEvent, Reject, RetryLater } from "../src/countersign.js";
import { signedWebhook } from "../src/testing.js";
import { CONTRACTS, shopDatabase } from "./database.js";

const [SECRET, OTHER_SECRET] = [`whsec_${"A".repeat(32)}`, "B".repeat(32)];
const TRACEPARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

const { url, column, drop } = await shopDatabase();
const [pool, inbox, warnings] = [new pg.Pool({ connectionString: url }), new Inbox("billing"), [] as string[]];
after(() => pool.end().then(drop));
beforeEach(async () => {
  warnings.length = 0;
  await column("DELETE FROM countersign.inbox_receipt; DELETE FROM countersign.inbox_receipt_horizon");
});

const request = (eventId = "e", secret = SECRET): ReturnType<typeof signedWebhook> =>
  signedWebhook(secret, { contract: "shop.order.placed", aggregateId: "é", eventId, payload: {} });

function post({ headers, body }: { headers: HttpHeaders; body?: string }, handler: Handler<pg.PoolClient> = () => undefined, secret = SECRET) {
  return inbox.handleWebhook(secret, headers, body, pool, handler, { logger: { warn: (message) => warnings.push(message) } });
}

test("applies an event once, with the attempt and the trace of its headers", async () => {
  const [{ headers, body }, events] = [request(), [] as ReceivedEvent[]];
  const all = { ...headers, "Countersign-Attempt": "3", "Traceparent": TRACEPARENT, "tracestate": "a=1" };

  for (const form of [all, new Headers(all)]) {
    assert.equal((await post({ headers: form, body }, (_, event) => events.push(event))).status, 200);
  }
  assert.deepEqual(events.map((event) => [event.attempt, event.traceparent, event.tracestate]), [[3, TRACEPARENT, "a=1"]]);
  assert.deepEqual(warnings, []);
});

test("accepts only a recent signature by any line of the secret", async () => {
  const { headers, body } = request();
  const signedAt = (seconds: number): HttpHeaders => {
    const time = new Date(Date.now() + 1000 * seconds);
    const signature = `v1a,other v1,short ${new Webhook(SECRET).sign("e", time, body)}`;
    return { "Webhook-Id": "e", "Webhook-Timestamp": String(Math.floor(time.getTime() / 1000)), "Webhook-Signature": signature };
  };

  const refused = [
    request("e", OTHER_SECRET), { headers, body: body.replace("{}", "[]") }, { headers: { ...headers, "webhook-id": "f" }, body },
    { headers: signedAt(-400), body }, { headers: signedAt(400), body }, { headers: {}, body }, { headers: {} },
  ];
  for (const one of refused) {
    const { status, text } = await post(one, () => assert.fail());
    assert.deepEqual([status, warnings.splice(0)], [401, [`countersign inbox billing: refused a request: ${text}`]]);
  }
  assert.equal((await post({ headers: signedAt(-200), body }, undefined, `${OTHER_SECRET}\r\n${SECRET}\n`)).status, 200);
});

test("throws for a malformed secret or a parsed body", async () => {
  for (const secret of ["hunter2", "", `${SECRET}\nhunter2`, null as never]) {
    await assert.rejects(post(request(), undefined, secret), /^RangeError: the secret must be 24 to 64 bytes/);
  }
  for (const body of [{} as never, undefined]) {
    await assert.rejects(post({ ...request(), body }), /raw request body/);
  }
});

test("answers each failure with its status, and quotes only the library's messages and a reason", async () => {
  class Declined extends InboxError {}
  const violation = Object.assign(new Error("hunter2"), { code: "23505" });
  const fails = (error: Error): Handler<pg.PoolClient> => () => Promise.reject(error);
  const cases: [Handler<pg.PoolClient>, number, RegExp][] = [
    [fails(new Error("hunter2", { cause: new Reject("bounced") })), 422, /^Reject: bounced$/],
    [fails(new RetryLater({ seconds: 5 }, { cause: violation })), 503, /^RetryLater: .* 5 seconds$/],
    [fails(new Declined("hunter2")), 422, /^Declined$/],
    [fails(new TypeError("hunter2", { cause: new RangeError("hunter2") })), 500, /^TypeError, caused by RangeError$/],
    [(client) => client.query("SELECT 'hunter2'::integer"), 422, /^DatabaseError \(SQLSTATE 22P02\)$/],
    [(client) => new Outbox(CONTRACTS).append(client, "no.such", "a", { secret: "hunter2" }), 500, /^Refused: no.such is refused: .*contracts add/],
  ];

  const { headers, body } = request();
  for (const [handler, status, text] of cases) {
    const response = await post({ headers: { ...headers, "countersign-attempt": "2" }, body }, handler);
    assert.equal(response.status, status, response.text);
    assert.match(response.text, text);
  }

  assert.equal(warnings.length, cases.length - 1);
  assert.match(warnings[0]!, /^countersign inbox billing: event "e" \(shop.order.placed, attempt 2\) failed with Error, caused by Reject\n.*webhook.test.js/);
  assert.doesNotMatch(warnings.join(), /hunter2|bounced|dist\/src\/|node:internal/);
});

test("refuses a record that is older than the receipts, unless its time is absent or unreadable", async () => {
  await column("INSERT INTO countersign.inbox_receipt_horizon VALUES ('billing', now() - interval '60 days')");
  const withTime = (time: string): ReturnType<typeof post> => {
    const { headers, body } = request(`e-${time}`);
    return post({ headers: { ...headers, "countersign-record-time": time }, body });
  };

  const { status, text } = await withTime(String(Date.now() - 61 * 86_400_000));
  assert.deepEqual([status, /^TooOld: .*countersign inbox retry/.test(text)], [422, true]);
  for (const time of [String(Date.now()), "", "yesterday", "-1"]) {
    assert.equal((await withTime(time)).status, 200, time);
  }
});

test("the outermost decision says whether a failure is permanent", () => {
  assert.equal(isPermanentFailure(new Reject("a", { cause: new RetryLater({ seconds: 1 }) })), true);
  assert.equal(isPermanentFailure(new RetryLater({ seconds: 1 }, { cause: new Reject("a") })), false);
  assert.equal(isPermanentFailure(new RetryLater({ seconds: 1 }, { cause: { code: "23503" } })), false);
  assert.throws(() => new RetryLater(600 as never), /\{ seconds: 600 \}/);
});
