// After a bad deploy, a receiver answers 500 to a third of the orders. An operator repairs the subscription in the console.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { checkBothWidths, launch, signIn, submit } from "./browser.mjs";
import { ageFailures, append, appendMany, eventually, receive, run, start, topics } from "./service.mjs";

const topic = `deploy.${process.pid}.${Date.now()}`;
let browser, service, receiver, page;
let isBroken = true;
/** @type {string[]} */
const accepted = [];

/** @param {string} name */
const link = (name) => page.getByRole("link", { name, exact: true });
/** @param {string} name */
const rows = (name) => page.getByRole("table", { name, exact: true }).locator("tbody tr");

/** @param {RegExp} row The subscription's state, lag, retrying and held records, and oldest failure. */
const overviewShows = (row) =>
  eventually(`the overview shows ${row}`, async () => {
    await page.goto("/console");
    return row.test((await rows("Subscriptions").allInnerTexts()).join().replace(/\s+/g, " "));
  });

before(async () => {
  receiver = await receive((event) => {
    const fails = isBroken && Number(event.aggregate.id.split("-")[1]) % 3 === 0;
    if (!fails) accepted.push(event.eventId);
    return fails;
  }, 500);
  await topics("--create", "--topic", topic, "--partitions", "1");
  service = await start({ topic, webhook: receiver.url, settings: 'concurrency = 1\nretry-schedule = ["10h"]' });
  appendMany(36);
  browser = await launch();
  page = await signIn(browser, service.link);
});

after(async () => {
  await browser?.close();
  await service?.stop();
  receiver?.stop();
  await topics("--delete", "--topic", topic);
});

test("an operator follows a bad deploy from the overview to a pause, a skip, an unpause and health", async () => {
  const successor = append("order-3");
  await overviewShows(/billing Active 13 12 0 \d+ s/);
  ageFailures("16 minutes");
  await overviewShows(/billing Failing 13 12 0 16 min/);
  assert.match(await page.locator("[data-severity=page]").innerText(), /^Page: act now/);
  await checkBothWidths(page, "deploy-overview");

  await link("Show the retrying records").click();
  await link("HTTP_500 12").click();
  await page.waitForURL(/failure=HTTP_500/);
  await checkBothWidths(page, "deploy-consumers");
  await link("Next page").click();
  await page.getByText("2 of 12 records").waitFor();
  await link("Pause subscription").click();
  await submit(page, "Pause subscription");
  await overviewShows(/billing Paused/);
  assert.doesNotMatch(await page.locator("main").innerText(), /Page: act now/);

  await link("12 retrying").click();
  await link("Hold record").last().click();
  await submit(page, "Hold record");
  await page.goto("/console/inbox");
  await rows("Retrying records").first().locator("a[href^='/console/events/']").click();
  await page.getByText("Correlation id").waitFor();
  const skipped = await page.locator("dt:text-is('Event id') + dd").innerText();
  assert.deepEqual(await page.locator(".acts .button:visible").allInnerTexts(), ["Read responses", "Retry now", "Hold record", "Skip", "Read payload"]);
  assert.doesNotMatch(await page.locator("main").innerText(), /Ordering key|generation|Tenant/);
  await checkBothWidths(page, "deploy-event");
  await link("Skip").click();
  await page.getByLabel("Approval").fill("CHG-1");
  await submit(page, "Skip");
  await overviewShows(/billing Paused 12 10 1/);
  assert.equal(accepted.length, 24);

  isBroken = false;
  await link("Unpause").first().click();
  await submit(page, "Unpause subscription");
  await overviewShows(/billing Active 1 0 1/);
  await link("1 held").click();
  await link("Retry all").click();
  await page.getByText("1 held record with subscription billing").waitFor();
  await checkBothWidths(page, "deploy-retry-all");
  await submit(page, "Retry all");
  await page.waitForURL("**/bulk/**");
  assert.doesNotMatch(await page.locator("main").innerText(), /Requeue|Not started/);

  await overviewShows(/billing Active 0 0 0/);
  assert.equal(await page.getByText("Current problems").count(), 0);
  assert.match(run("status"), /^Healthy/);
  assert.equal(accepted.length, 36);
  assert.ok(accepted.includes(successor) && !accepted.includes(skipped));
});
