/** The cases that every framework must pass. A test file that imports them gets its own database, and must `drop` it. */

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { after, afterEach, describe, test } from "node:test";
import { setImmediate as setImmediateAsync } from "node:timers/promises";
import { inspect } from "node:util";
import { type Handle, IdentityCollision, Inbox, MalformedEvent, type NewEvent, type Options, Outbox, Refused, sqlstate, TooOld } from "../src/countersign.js";
import { CONTRACTS, shopDatabase, waitUntil } from "./database.js";
import type { Body, Framework, Work } from "./frameworks.js";
import { testHandlers } from "./handlers.js";

export const { url, column, drop } = await shopDatabase();
export const outbox = new Outbox(CONTRACTS);
export const inbox = new Inbox("billing");
export const received = { id: "e-1", content: Buffer.from([0, 255, 1]), tenantId: "acme", writtenAt: new Date() };

/** Until its transaction ends, only the finding about an event mentions a setting. */
const REWORD_FINDINGS = `DO $do$ BEGIN EXECUTE replace(replace(pg_get_functiondef('countersign.receive_in_transaction'::regproc),
  'retention: must', 'the period must'), 'event_id: must', 'consumer: its event id must'); END $do$`;

export const append = (handle: unknown, id: string, total: unknown = 1, options: Options = {}): Promise<string> =>
  outbox.append(handle as Handle, "shop.order.placed", id, null, { total, customer: "hunter2?" }, { version: 2, ...options });

async function place({ handle, execute }: Work, id: string, total: unknown = 1, options: Options = {}): Promise<string> {
  await execute(`INSERT INTO orders VALUES ('${id}', 1)`);
  return append(handle, id, total, options);
}

export const event = (aggregateId: string, total: unknown = 1): NewEvent =>
  ({ contract: "shop.order.placed", version: 2, aggregateId, payload: { total } });

interface Envelope {
  aggregate: { id: string };
  payload: { total: number };
}
const envelopes = async (): Promise<Envelope[]> =>
  (await column("SELECT convert_from(envelope_bytes, 'UTF8')::json FROM countersign.outbox_event ORDER BY position")) as Envelope[];

/** Asserts that exactly these orders are committed, each with its event. */
export async function committed(...ids: string[]): Promise<void> {
  assert.deepEqual(await column("SELECT id FROM orders ORDER BY id"), ids);
  assert.deepEqual((await envelopes()).map((event) => event.aggregate.id), ids);
}

export const reset = (): Promise<unknown> => column(`SET search_path = public, countersign; DELETE FROM orders; DELETE FROM outbox_event;
  DELETE FROM outbox_waiting; DELETE FROM inbox_receipt; DELETE FROM inbox_receipt_horizon`);

export function testFramework(name: string, connect: (url: string) => Framework): void {
  describe(name, () => {
    const framework = connect(url);
    const transaction = async (body: Body): Promise<unknown> => framework.transaction(body);
    afterEach(reset);
    after(framework.close);

    test("commit", async () => {
      await framework.example();
      await committed("order-1");
    });

    test("rollback", async () => {
      await assert.rejects(transaction(async (work) => {
        await place(work, "a");
        throw new Error("declined");
      }), /declined/);
      await committed();
    });

    test("caught rejection", async () => {
      const commit = transaction((work) => assert.rejects(place(work, "a", "x"), { findings: ["payload/total: type number"] }));
      // With pg, the caller sends COMMIT and sees the answer.
      await (name.startsWith("pg") ? commit : assert.rejects(commit, (error) => sqlstate(error) === "CS001"));
      await committed();
      await transaction((work) => place(work, "b"));
      await committed("b");
    });

    /** Writes a row, catches the error of `fail` and returns it. The framework must not report a commit. */
    async function caught(fail: Body): Promise<unknown> {
      let error: unknown;
      const commit = transaction(async (work) => {
        await work.execute("INSERT INTO orders VALUES ('lost', 1)");
        await fail(work).catch((thrown: unknown) => (error = thrown));
      });
      await (name.startsWith("pg") ? commit : assert.rejects(commit));
      assert.deepEqual(await column("SELECT id FROM orders WHERE id = 'lost'"), []);
      return error;
    }

    test("caught rejection by the database", async () => {
      for (const id of [" a", "a\0"]) {
        const error = await caught(({ handle }) => append(handle, id));
        assert.ok(error instanceof Refused);
        assert.match(error.findings.join(), /^aggregate_id: /);
      }
      assert.equal(sqlstate(await caught(({ handle }) => append(handle, "a", 1, { eventIndex: 0.5 }))), "22P02");
      await committed();
    });

    test("caught duplicate", async () => {
      await transaction((work) => place(work, "a", 1, { eventId: "e-1" }));
      const error = await caught(({ handle }) => append(handle, "b", 1, { eventId: "e-1" }));
      assert.equal(sqlstate(error), "23505");
      assert.match(String(error), /"outbox_event/);
      await committed("a");
    });

    test("caught freeze", async (t) => {
      await column("UPDATE countersign.outbox_route SET open = false");
      t.after(() => column("UPDATE countersign.outbox_route SET open = true"));
      assert.equal(sqlstate(await caught(({ handle }) => append(handle, "a"))), "CS002");
      await committed();
    });

    test("caught inbox error", async () => {
      await transaction(({ handle }) => inbox.receive(handle, received));
      const error = await caught(({ handle }) => inbox.receive(handle, { ...received, content: Buffer.from("other") }));
      assert.ok(error instanceof IdentityCollision);
    });

    test("each role is enough for its calls", async () => {
      const as = (role: string, body: Body): Body => async (work) => {
        await work.execute(`SET LOCAL ROLE countersign_${role}`);
        return body(work);
      };
      await transaction(as("business", ({ handle }) => append(handle, "a")));
      assert.ok((await caught(as("business", ({ handle }) => append(handle, " a")))) instanceof Refused);
      await transaction(as("consumer", ({ handle }) => inbox.receive(handle, received)));
      const error = await caught(as("consumer", ({ handle }) => inbox.receive(handle, { ...received, id: "" })));
      assert.ok(error instanceof MalformedEvent);
    });

    test("wrong handle", async () => {
      await assert.rejects(transaction((work) => place({ ...work, handle: framework.pool as Handle }, "a")), /TypeError: .*pool/);
      await assert.rejects(inbox.receive(framework.pool as Handle, received), /TypeError: .*pool/);
      let ended: unknown;
      await transaction(({ handle }) => Promise.resolve(void (ended = handle)));
      await assert.rejects(append(ended, "a"), /transaction/i);
      await committed();
    });

    // A pg client is the connection itself, and postgres.js 3 does not say when its transaction ends.
    if (!name.startsWith("pg") && name !== "postgres.js 3") {
      test("an ended transaction whose connection is in use again", async () => {
        let ended: unknown;
        await transaction(({ handle }) => Promise.resolve(void (ended = handle)));
        const unrelated = AsyncLocalStorage.bind(() => append(ended, "a")); // MikroORM follows the async context
        await transaction(() => assert.rejects(unrelated(), /transaction/i));
        await committed();
      });
    }

    // postgres.js 3 never settles a query that is queued behind a ROLLBACK.
    if (name !== "postgres.js 3") {
      test("an append that races the rollback", async () => {
        const attempts: Promise<unknown>[] = [];
        let isEnding = true;
        await assert.rejects(transaction(({ handle }) => {
          const attempt = (): void => {
            attempts.push(append(handle, "a").catch(() => undefined));
            if (isEnding && attempts.length < 20) {
              setImmediate(attempt);
            }
          };
          setImmediate(attempt);
          return Promise.reject(new Error("declined"));
        }).finally(() => (isEnding = false)), /declined/);
        await setImmediateAsync();
        await Promise.all(attempts);
        await committed();
      });
    }

    test("a batch is stored as single appends are", async () => {
      const shared = { version: 2, eventIndex: 3, occurredAt: new Date(86_400_001), tenantId: "acme", correlationId: "c", causationId: "d" };
      const payload = ' {"total": 1.10, "customer": "Zoë ? $1 \\" \\u0041"}';
      const events = ["b", 'a"é', "b"].map((aggregateId, index) =>
        ({ ...shared, contract: "shop.order.placed", aggregateId, sequence: 2n ** 52n + BigInt(index), payload, eventId: `e-${index}` }));
      const stored = async (): Promise<unknown[]> =>
        column("SELECT to_jsonb(e) - 'position' - 'created_at' FROM countersign.outbox_event e ORDER BY position");
      await transaction(async ({ handle }) => {
        for (const { contract, aggregateId, sequence, payload, ...options } of events) {
          await outbox.append(handle, contract, aggregateId, sequence, payload, options);
        }
      });
      const singles = await stored();
      await reset();
      await transaction(async ({ handle, execute }) => {
        await execute("SET LOCAL ROLE countersign_business");
        assert.deepEqual(await outbox.appendMany(handle, events), ["e-0", "e-1", "e-2"]);
        assert.deepEqual(await outbox.appendMany(handle, []), []);
      });
      assert.deepEqual(await stored(), singles);
    });

    test("caught rejection of a batch", async () => {
      for (const [invalid, finding] of [[event("b", "x"), /^payload\/total: type number$/], [event(" b"), /^aggregate_id: /]] as const) {
        const error = await caught(({ handle }) => outbox.appendMany(handle, [event("a"), invalid, event("c")]));
        assert.ok(error instanceof Refused, String(error));
        assert.match(error.findings.join(), finding);
        assert.equal(error.index, 1);
      }
      const twice = { ...event("a"), eventId: "e-1" };
      assert.equal(sqlstate(await caught(({ handle }) => outbox.appendMany(handle, [twice, twice]))), "23505");
      await committed();
    });

    test("savepoint", async () => {
      await transaction(async (work) => {
        await work.savepoint((nested) => place(nested, "a"));
        await assert.rejects(async () => work.savepoint((nested) => place(nested, "b", "x")), Refused);
        await assert.rejects(async () => work.savepoint((nested) => place(nested, " c")), Refused);
        await assert.rejects(async () => work.savepoint((nested) => place(nested, "d").then(() => assert.fail("declined"))), /declined/);
        await place(work, "e");
      });
      await committed("a", "e");
    });

    test("concurrent updates of one aggregate", async () => {
      await column("INSERT INTO orders VALUES ('a', 0)");
      const update = async ({ handle, execute }: Work, total: number): Promise<void> => {
        await execute(`UPDATE orders SET total = ${total}`);
        await append(handle, "a", total);
      };
      let second: Promise<unknown> | undefined;
      await transaction(async (work) => {
        await update(work, 1);
        second = transaction((other) => update(other, 2));
        const blocked = "SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'";
        await waitUntil(async () => (await column(blocked)).length > 0);
      });
      await second;
      assert.deepEqual(await column("SELECT total FROM orders"), [2]);
      assert.deepEqual((await envelopes()).map((event) => event.payload.total), [1, 2]);
    });

    test("every argument arrives unchanged", async () => {
      const [id, occurredAt] = ["2026-01-02T03:04:05.000Z", new Date("2026-01-02T03:04:05.678Z")];
      const payload = '{"total": 1.10, "customer": "Zoë ? $1 \\\\"}';
      const options = { version: 2, eventIndex: 3, occurredAt, tenantId: "acme" };
      let eventId = "";
      await transaction(async ({ handle }) => (eventId = await outbox.append(handle, "shop.order.placed", id, 2n ** 53n - 1n, payload, options)));
      const [envelope] = (await column("SELECT convert_from(envelope_bytes, 'UTF8') FROM countersign.outbox_event")) as [string];
      for (const part of [`"eventId":"${eventId}"`, `"${id}"`, "9007199254740991", '"eventIndex":3', "03:04:05.678", '"acme"', payload]) {
        assert.ok(envelope.includes(part), `${part} in ${envelope}`);
      }
    });

    test("a duplicate has its SQLSTATE and does not quote the payload", async () => {
      let eventId = "";
      await transaction(async (work) => (eventId = await place(work, "a")));
      await assert.rejects(transaction((work) => place(work, "b", 1, { eventId })), (error) => {
        assert.equal(sqlstate(error), "23505");
        assert.doesNotMatch(inspect(error, { depth: 9 }), /hunter2/);
        return true;
      });
      await committed("a");
    });

    test("inbox", async () => {
      const answers: boolean[] = [];
      const receive = (change = {}, into = inbox): Promise<unknown> =>
        transaction(async ({ handle }) => answers.push(await into.receive(handle, { ...received, ...change })));
      await assert.rejects(transaction(({ handle }) => inbox.receive(handle, received).then(() => assert.fail("declined"))), /declined/);
      await Promise.all([receive(), receive()]);
      await receive({ tenantId: undefined });
      assert.deepEqual(answers.sort(), [false, true, true]);

      await assert.rejects(receive({ content: Buffer.from("other") }), IdentityCollision);
      await assert.rejects(receive({ id: undefined }), TypeError);
      for (const change of [{ id: "" }, { id: "a\0" }, { tenantId: "\ud83d" }]) {
        await assert.rejects(receive(change), MalformedEvent);
      }
      await assert.rejects(receive({}, new Inbox("billing", { retentionDays: 1 })), /RangeError: .*at least 31 days/);
      await column("UPDATE countersign.inbox_receipt SET received_at = now() - interval '61 days'; SELECT countersign.purge_receipts('billing')");
      await assert.rejects(receive({ writtenAt: new Date(Date.now() - 62 * 86_400_000) }), TooOld);
    });

    test("inbox classifies a rejection whatever its wording", async () => {
      const receive = (into: Inbox, id: string): Promise<unknown> => transaction(async ({ handle, execute }) => {
        await execute(REWORD_FINDINGS);
        await into.receive(handle, { ...received, id });
      });

      await assert.rejects(receive(new Inbox("billing", { retentionDays: 1 }), "e-1"), /RangeError: .*the period must/);
      await assert.rejects(receive(inbox, ""), (error) => error instanceof MalformedEvent && error.message.includes("consumer: its event id"));
    });

    testHandlers(name, framework, connect, { url, column });
  });
}
