/** Builds the Next.js application in test-next with each bundler, and runs its standalone output outside the checkout. */

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { cpSync, rmSync } from "node:fs";
import { type AddressInfo, createServer } from "node:net";
import { join } from "node:path";
import { test } from "node:test";
import { signedWebhook } from "../src/testing.js";
import { CLIENT, CONTRACTS, shopDatabase, temporaryDirectory, waitUntil } from "./database.js";

const APPLICATION = join(CLIENT, "test-next");
const SCHEMA = "shop.order.placed.v2.schema.json";
const SECRET = Buffer.alloc(32).toString("base64");
const ENVIRONMENT = { ...process.env, NEXT_TELEMETRY_DISABLED: "1" };

function build(bundler: string, output: string): void {
  cpSync(join(CONTRACTS, SCHEMA), join(APPLICATION, "messaging/contracts", SCHEMA));
  rmSync(join(APPLICATION, ".next"), { recursive: true, force: true });

  execFileSync("node_modules/.bin/next", ["build", `--${bundler}`], { cwd: APPLICATION, env: ENVIRONMENT, stdio: ["ignore", 2, 2] });
  cpSync(join(APPLICATION, ".next/standalone"), output, { recursive: true, verbatimSymlinks: true });
}

async function freePort(): Promise<string> {
  const listener = createServer().listen(0, "127.0.0.1");
  await once(listener, "listening");

  const { port } = listener.address() as AddressInfo;
  await once(listener.close(), "close");
  return String(port);
}

async function withServer(cwd: string, url: string, use: (origin: string, errors: () => string) => Promise<void>): Promise<void> {
  const env = { ...ENVIRONMENT, DATABASE_URL: url, WEBHOOK_SECRET: SECRET, HOSTNAME: "127.0.0.1", PORT: await freePort() };
  const server = spawn(process.execPath, ["server.js"], { cwd, env, stdio: ["ignore", "ignore", "pipe"] });
  const exited = once(server, "exit");
  let errors = "";
  server.stderr.on("data", (text) => (errors += String(text)));

  try {
    await use(`http://127.0.0.1:${env.PORT}`, () => errors);
  } finally {
    server.kill("SIGKILL");
    await exited;
  }
}

function webhook(total: number): RequestInit {
  const event = { contract: "shop.order.placed", aggregateId: "a", eventId: "e-1", occurredAt: new Date(0), payload: { total } };
  return signedWebhook(SECRET, event);
}

for (const bundler of ["turbopack", "webpack"]) {
  test(`a standalone build with ${bundler}`, async (t) => {
    const output = temporaryDirectory(t);
    build(bundler, output);
    const { url, column, drop } = await shopDatabase();
    t.after(drop);

    await t.test("appends, receives, and recognizes the errors of another copy", () => withServer(output, url, async (origin, errors) => {
      const post = async (path: string, request: RequestInit): Promise<number> =>
        (await fetch(origin + path, { method: "POST", ...request })).status;
      await waitUntil(() => fetch(`${origin}/orders`).then(() => true, () => errors() !== ""));
      assert.equal(errors(), "");
      assert.deepEqual(await (await fetch(`${origin}/orders`)).json(), { hasSeveralCopies: true });

      assert.equal(await post("/orders", { body: '{"total":1}' }), 201);
      assert.equal(await post("/orders", { body: "{}" }), 400);
      assert.deepEqual(await column("SELECT payload_version FROM countersign.outbox_event"), [2]);

      assert.equal(await post("/events", webhook(1)), 200);
      assert.equal(await post("/events", webhook(1)), 200);
      assert.equal(await post("/events", webhook(2)), 422);
      assert.deepEqual(await column("SELECT id FROM orders UNION ALL SELECT event_id FROM countersign.inbox_receipt"), ["effect", "e-1"]);
    }));

    await t.test("names the remedy if it lacks the contracts", () => {
      rmSync(join(output, "messaging"), { recursive: true });
      return withServer(output, url, (_, errors) => waitUntil(() => errors().includes("list it in outputFileTracingIncludes")));
    });
  });
}
