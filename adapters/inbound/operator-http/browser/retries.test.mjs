// A receiver answers 502: the console says which event is retrying and why, and ends its backoff.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { checkBothWidths, launch, signIn, submit } from "./browser.mjs";
import { append, eventually, forget, receive, run, start, topics } from "./service.mjs";

const topic = `retries.${process.pid}.${Date.now()}`;
const ORDER = "<b>order-1</b>";
const ACTIONS = ["Read responses", "Retry now", "Hold record", "Skip"];
let browser, service, receiver, page, event, foreign;
let failing = true;

/** @param {string} id */
const row = (id) => page.getByRole("table", { name: "Retrying records" }).getByRole("row").filter({ hasText: id });

/**
 * @param {import("playwright-core").Locator} within
 * @param {number} count
 */
async function assertAttempts(within, count) {
  const attempts = await within.locator(".attempt").allInnerTexts();
  assert.equal(attempts.length, count);
  for (const attempt of attempts) assert.match(attempt, /^\d{4}-\d\d-\d\d \d\d:\d\d:\d\d .*502 Bad Gateway/);
  assert.deepEqual(attempts, attempts.toSorted().reverse());
}

before(async () => {
  receiver = await receive(() => failing, 502);
  await topics("--create", "--topic", topic, "--partitions", "1");
  service = await start({ topic, webhook: receiver.url, settings: 'retry-schedule = ["1s", "1s", "1s", "1h"]' });
  [event, foreign] = [append(ORDER), append("order-2")];
  browser = await launch();
  page = await signIn(browser, service.link);
  await eventually("both events have failed four times", () => run("inbox", "list", "--retrying").match(/ 4 failed/g)?.length === 2);
});

after(async () => {
  await browser?.close();
  await service?.stop();
  receiver?.stop();
  await topics("--delete", "--topic", topic);
});

test("Consumers shows the event, its aggregate and its latest attempts", async () => {
  await page.goto("/console/inbox");
  await assertAttempts(row(event), 3);
  assert.deepEqual(await row(event).getByRole("link").allInnerTexts(), [`billing:${topic}:0:0`, event, ORDER, ...ACTIONS]);
  assert.match(await row(event).innerText(), /4 failed attempts/);
  await checkBothWidths(page, "retrying");
});

test("an event that this outbox lacks is shown without dead links", async () => {
  forget(foreign);
  await page.goto("/console/inbox");
  await assertAttempts(row(foreign), 3);
  assert.match(await row(foreign).innerText(), /order order-2/);
  assert.deepEqual(await row(foreign).getByRole("link").allInnerTexts(), [`billing:${topic}:0:1`, ...ACTIONS]);
});

test("the commands and their JSON have the cause, but no response body", () => {
  for (const command of [["subscriptions", "list"], ["events", "show", event]]) {
    for (const output of [run(...command), run("--json", ...command)]) {
      assert.match(output, /502 Bad Gateway/);
      assert.doesNotMatch(output, /private response/);
    }
  }
});

test("the event's page groups the attempts and ends the backoff", async () => {
  await page.goto(`/console/events/${event}`);
  assert.match(await page.locator(".story").innerText(), /acknowledged[^]*billing: attempt failed: .*502 Bad Gateway\s+4 times[^]*billing: retrying/);
  await checkBothWidths(page, "retrying-event");
  failing = false;
  await page.getByRole("link", { name: "Retry now" }).click();
  await submit(page, "Retry");
  await eventually("the event is applied", async () => {
    await page.goto(`/console/events/${event}`);
    return page.locator("[data-state=APPLIED]").count();
  });
});
