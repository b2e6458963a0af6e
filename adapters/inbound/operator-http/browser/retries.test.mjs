// A receiver answers 502: the console says which event is retrying and why, and ends its backoff.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { checkBothWidths, launch, signIn, submit } from "./browser.mjs";
import { ageFailures, append, eventually, forget, receive, rejectCounts, replaceCounts, run, start, topics } from "./service.mjs";

const topic = `retries.${process.pid}.${Date.now()}`;
const ORDER = "<b>order-1</b>";
const ACTIONS = ["Read responses", "Retry now", "Hold record", "Skip"];
let browser, service, receiver, page, event, foreign;
let failing = true;

const chart = () => page.getByRole("region", { name: "Deliveries in the last hour" });

/** @param {string} id */
const row = (id) => page.getByRole("table", { name: "Retrying records" }).getByRole("row").filter({ hasText: id });

/**
 * @param {import("playwright-core").Locator} within
 * @param {number} count
 */
async function assertAttempts(within, count) {
  assert.equal(await within.locator(".attempt:visible").count(), 0);
  assert.match(await within.locator("summary").innerText(), /502 Bad Gateway/);
  await within.locator("summary").click();
  const attempts = await within.locator(".attempt").allInnerTexts();
  assert.equal(attempts.length, count);
  for (const attempt of attempts) assert.match(attempt, /^\d{4}-\d\d-\d\d \d\d:\d\d:\d\d .*502 Bad Gateway/);
  assert.deepEqual(attempts, attempts.toSorted().reverse());
}

before(async () => {
  receiver = await receive(() => failing, 502);
  await topics("--create", "--topic", topic, "--partitions", "1");
  service = await start({ topic, webhook: receiver.url, settings: 'retry-schedule = ["1s", "1s", "1s", "1h"]' });
  rejectCounts(true);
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

test("delivery continues while its counts cannot be saved, and the chart has no data", async () => {
  await eventually("a write has failed", () => rejectCounts(true) > 0);
  await page.goto("/console");
  assert.match(await chart().innerText(), /billing per minute\s+no data/);
  replaceCounts([[0, 0], [1200, 30]]);
  rejectCounts(false);
});

test("Consumers gives a record one line, and folds its attempts away", async () => {
  await page.setViewportSize({ width: 1280, height: 900 });
  await page.goto("/console/inbox");
  assert.ok((await row(event).boundingBox()).height < 40);
  await assertAttempts(row(event), 3);
  assert.deepEqual(await row(event).getByRole("link").allInnerTexts(), [`order ${ORDER}`, event, ...ACTIONS]);
  assert.match(await row(event).innerText(), new RegExp(`retry schedule: 4[^]*billing:${topic}:0:0`));
  await checkBothWidths(page, "retrying");
});

test("an event that this outbox lacks is shown without dead links", async () => {
  forget(foreign);
  await page.goto("/console/inbox");
  await assertAttempts(row(foreign), 3);
  assert.deepEqual(await row(foreign).getByRole("link").allInnerTexts(), ["order order-2", ...ACTIONS]);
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
  assert.equal(await page.locator("h1").innerText(), `shop.order.placed · order ${ORDER}`);
  assert.doesNotMatch(await page.locator("main").innerText(), /\d failed attempts|attempt \d/);
  await checkBothWidths(page, "retrying-event");
  failing = false;
  await page.getByRole("link", { name: "Retry now" }).click();
  await submit(page, "Retry");
  await eventually("the event is applied", async () => {
    await page.goto(`/console/events/${event}`);
    return page.locator("[data-state=APPLIED]").count();
  });
});

test("the chart adds the applied events and failed attempts of all processes", async () => {
  await eventually("the counts are saved", async () => {
    await page.goto("/console");
    return (await chart().innerText()).includes("1,201 applied");
  });
  assert.match(await chart().innerText(), /1,201 applied, 38 failed in the last hour/);
  assert.ok((await chart().locator("rect.failed title").allTextContents()).some((title) => /^1,20\d applied and 3\d failed$/.test(title)));
});

test("a problem's card has its severity and its actions, and the CLI agrees that the subscription is failing", async () => {
  const card = page.locator(".problem");
  const offers = () => card.locator(".button").allInnerTexts();
  assert.doesNotMatch(run("subscriptions", "list"), /failing/);
  ageFailures("61 minutes");
  await page.goto("/console");
  assert.match(await card.innerText(), /^Ticket: can wait/);
  assert.deepEqual(await offers(), ["Pause subscription billing", "Retry all now"]);
  await checkBothWidths(page, "retrying-overview");
  assert.match(run("subscriptions", "list"), /^billing {2}ACTIVE .* {2}failing$/m);
  assert.throws(() => run("status"), ({ stdout }) => /^billing +ACTIVE .* failing$/m.test(stdout));
  assert.equal(JSON.parse(run("--json", "subscriptions", "list")).state, "ACTIVE");

  await card.getByRole("link", { name: "Pause subscription billing" }).click();
  await submit(page, "Pause subscription");
  await page.goto("/console/inbox");
  await row(foreign).getByRole("link", { name: "Hold record" }).click();
  await submit(page, "Hold record");
  await page.goto("/console/inbox");
  assert.equal(await page.locator("main h2").first().innerText(), "Held records");
  await checkBothWidths(page, "held-first");

  await page.goto("/console");
  await card.getByRole("link", { name: "Unpause" }).click();
  await submit(page, "Unpause subscription");
  await page.goto("/console");
  await card.getByRole("link", { name: "Retry held records" }).click();
  await submit(page, "Retry all");
  await eventually("the held record is delivered", () => JSON.parse(run("--json", "subscriptions", "list")).stored === 0);
});
