// The event list with 100 failures: its density, state counts and multi-select.
/* global refresh -- defined by the page's script */
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { checkBothWidths, launch, signIn, submit } from "./browser.mjs";
import { appendMany, eventually, run, start } from "./service.mjs";

let browser, service;
const open = (options) => signIn(browser, service.link, options);
const tab = (page, name) => page.getByRole("navigation", { name: "Event states" }).getByRole("link", { name });
const row = (page, order) => page.locator("tbody tr").filter({ has: page.getByRole("link", { name: order, exact: true }) });

/** Approves the page's bulk action as the local user, starts it as the signed-in operator, and waits for its end. */
async function approveAndStart(page) {
  run("bulk", "approve", new URL(page.url()).pathname.split("/").pop(), "--reference", "CHG-12", "--reason", "reviewed");
  await page.reload();
  await page.getByRole("link", { name: "Start" }).click();
  await page.getByRole("button", { name: "Start" }).click();
  await page.waitForURL((url) => !url.pathname.endsWith("/apply"));
  await eventually("the bulk action is done", async () => {
    await page.reload();
    return (await page.locator("[data-state=DONE]").count()) > 0;
  });
}

before(async () => {
  service = await start();
  browser = await launch();
  appendMany(100, false);
  appendMany(100);
  const page = await open();
  await eventually("100 events have failed, each with one parked behind it", async () => {
    await page.goto("/console/events");
    return (await page.locator(".blocks").count()) === 100;
  });
  await page.context().close();
});

after(async () => {
  await browser?.close();
  await service?.stop();
});

test("100 failures fit a short page, with aggregate ids, counts and the actions on top", async (context) => {
  const page = await open();
  await page.goto("/console/events");
  await checkBothWidths(page, "hundred");
  for (const [width, limit] of [[390, 12_000], [1440, 3_800]]) {
    await page.setViewportSize({ width, height: 900 });
    const height = await page.evaluate(() => document.documentElement.scrollHeight);
    context.diagnostic(`100 failures at width ${width}: ${height} px`);
    assert.ok(height < limit, `${height} px at width ${width}`);
    await row(page, "order-100").scrollIntoViewIfNeeded();
    const { y } = await page.getByRole("link", { name: "Skip all" }).boundingBox();
    assert.ok(y >= 0 && y < 100, `the toolbar is at ${y} px`);
  }
  assert.equal(await tab(page, "On hold").innerText(), "On hold 100");
  assert.equal(await tab(page, "Exhausted").innerText(), "Exhausted 0");
  await page.context().close();
});

test("requeue is not offered for invalid payloads", async () => {
  const page = await open();
  await page.getByRole("link", { name: "INVALID_PAYLOAD", exact: true }).click();
  assert.deepEqual(await page.locator(".toolbar :is(a, button)").allInnerTexts(), ["Skip selected", "Skip all"]);
  await page.locator("tbody .event a").first().click();
  await page.getByText("Other actions").click();
  await page.getByText("Unavailable: a requeue sends the same bytes").waitFor();
  assert.equal(await page.locator('a[href$="/requeue"]').count(), 0);
  await page.context().close();
});

test("select-all and shift-click select rows, and a refresh keeps them", async () => {
  const page = await open();
  await page.goto("/console/events");
  const skip = page.getByRole("button", { name: "Skip selected" });
  assert.ok(await skip.isDisabled());
  await page.getByLabel("Select all rows").check();
  await page.getByText("100 selected").waitFor();
  await page.getByLabel("Select all rows").uncheck();
  const boxes = page.locator("tbody [type=checkbox]");
  await boxes.nth(2).click();
  await boxes.nth(6).click({ modifiers: ["Shift"] });
  await page.evaluate(() => refresh());
  assert.equal(await page.locator("tbody :checked").count(), 5);
  await skip.click();
  await page.getByText("5 events selected").waitFor();
  await checkBothWidths(page, "selected");
  assert.equal(await page.getByLabel("Approval").count(), 0);
  await submit(page, "Skip selected");
  await page.getByText("5 events of 5 aggregates").waitFor();
  await page.getByText("an operator other than the one who starts it must approve it first").waitFor();
  await checkBothWidths(page, "selected-bulk");
  await approveAndStart(page);
  await page.goto("/console/events");
  assert.equal(await tab(page, "On hold").innerText(), "On hold 95");
  assert.equal(await tab(page, "Skipped").innerText(), "Skipped 5");
  await page.context().close();
});

test("multi-select works without a script, and leaves a changed event alone", async () => {
  const page = await open({ javaScriptEnabled: false, viewport: { width: 390, height: 900 } });
  await page.goto("/console/events");
  const ids = await page.locator("tbody .event a").allInnerTexts();
  for (const id of ids.slice(0, 3)) await page.getByLabel(`Select ${id}`).check();
  await page.getByRole("button", { name: "Skip selected" }).click();
  const form = page.url();
  run("events", "skip", ids[1], "--reference", "INC-2", "--reason", "another operator", "--approval", "CHG-2");
  await submit(page, "Skip selected");
  await page.getByText("2 events of 2 aggregates").waitFor();
  assert.deepEqual((await page.locator("tbody a").allInnerTexts()).sort(), [ids[0], ids[2]].sort());
  await approveAndStart(page);
  await page.context().close();

  // axe needs a script. All three events have changed by now.
  const again = await open();
  await again.goto(form);
  await again.getByText("it applies to none of the selected events").waitFor();
  await again.goto(form.replace("/events/skip?", "/events/requeue?"));
  await submit(again, "Requeue selected");
  await again.getByText("Changed 0 of 3 events").waitFor();
  assert.match(await again.locator("tbody tr", { hasText: ids[1] }).innerText(), /CHANGED/);
  await checkBothWidths(again, "selected-results");
  await again.context().close();
});

test("one bulk skip selects the parked invalid events of a bad deploy too", async () => {
  const page = await open();
  await page.goto("/console/events");
  const before = Number(await tab(page, "On hold").locator(".count").innerText());
  for (let round = 0; round < 3; round++) appendMany(10, false, "deploy-");
  await eventually("all 30 are counted", async () => {
    // With a filter, a tab stops counting at 100.
    await page.goto("/console/events");
    return (await tab(page, "On hold").innerText()) === `On hold ${before + 30}`;
  });
  await page.goto("/console/events?failure=INVALID_PAYLOAD");
  await page.getByRole("link", { name: "Skip all" }).click();
  await submit(page, "Skip all");
  await page.getByText(`${before + 30} events of ${before + 10} aggregates`).waitFor();
  await page.context().close();
});
