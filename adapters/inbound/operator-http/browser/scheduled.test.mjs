// An operator counts, finds, reads, sends and cancels scheduled events.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { checkBothWidths, launch, navigate, signIn, submit } from "./browser.mjs";
import { database, eventually, logged, run, schedule, scheduleByKey, start } from "./service.mjs";

const KEY = "remind <b>ada@example.org</b>";
const WHY = ["--reference", "INC-1", "--reason", "the customer asked"];
let browser, service, page;

before(async () => {
  browser = await launch();
  service = await start({ environment: "staging" });
  page = await signIn(browser, service.link);
});

after(async () => {
  await browser?.close();
  await service?.stop();
});

test("counts, finds and cancels a scheduled event", async () => {
  schedule("order-1", 101);
  const event = schedule("<b>order-2</b>", 1);
  await navigate(page, "Events", "Scheduled");
  await page.getByText("Total: 102").waitFor();
  await page.getByRole("link", { name: "Next page" }).click();
  await page.getByText("2 events on this page").waitFor();

  await page.locator("details.filter summary").click();
  await page.locator("details.filter").getByLabel("Aggregate ID").fill("<b>order-2</b>");
  await page.getByRole("button", { name: "Apply" }).click();
  await page.getByText("Total: 1", { exact: true }).waitFor();
  await page.getByRole("table").getByRole("link", { name: "Cancel" }).click();
  await page.getByLabel("Approval").fill("CHG-1");
  await submit(page, "Cancel event");
  await page.getByText("No scheduled event was found").waitFor();
  assert.equal(run("scheduled", "count"), "101\n");
  assert.match(run("audit", "list"), new RegExp(`\\(cancel_scheduled\\) {2}${event}`));
});

test("finds an event by its key, reads its payload and sends it now", async () => {
  const event = scheduleByKey(KEY, "order-3");
  await page.goto("/console/scheduled");
  await page.locator("details.filter summary").click();
  await page.getByLabel("Schedule key").fill(KEY);
  await page.getByRole("button", { name: "Apply" }).click();
  await page.getByText("Total: 1", { exact: true }).waitFor();
  await checkBothWidths(page, "scheduled");
  await page.getByRole("link", { name: event }).click();
  assert.match(await page.locator(".facts").innerText(), new RegExp(`2100-01-01 00:00:00 UTC[^]*${KEY}[^]*order order-3`));
  await checkBothWidths(page, "scheduled-event");

  await page.getByRole("link", { name: "Read payload" }).click();
  await submit(page, "Read payload");
  assert.match(await page.locator("pre").first().innerText(), /"customer": "Ada"/);

  await page.getByRole("searchbox").fill(KEY);
  await page.keyboard.press("Enter");
  await page.getByRole("link", { name: "Send now" }).click();
  await checkBothWidths(page, "send-now");
  await submit(page, "Send now");
  await eventually("the event's page says that it is published", async () => {
    await page.goto(`/console/scheduled/${event}`);
    return page.getByText("Kafka has this event.").count();
  });
  assert.match(await page.locator(".story").innerText(), /Read payload by developer[^]*Send scheduled event now by developer[^]*acknowledged/);
  assert.doesNotMatch(run("audit", "export") + logged(), /example\.org/);
});

test("the commands do the same", async () => {
  const event = scheduleByKey(KEY, "order-4");
  assert.match(run("scheduled", "list", "--schedule-key", KEY), new RegExp(`^${event} .* key ${KEY}\\n$`));
  assert.match(run("scheduled", "show", event), new RegExp(`^${event} {2}SCHEDULED\\n[^]*schedule key +${KEY}`));
  assert.throws(() => run("events", "show", event), /countersign scheduled show/);
  assert.equal(JSON.parse(run("scheduled", "payload", event, ...WHY)).customer, "Ada");
  assert.match(run("scheduled", "send-now", event, ...WHY), /due now/);
  await eventually("it is published", () => run("events", "history", "--aggregate", "order-4").includes("DELIVERY_RECORDED"));
  assert.equal(run("scheduled", "count", "--schedule-key", KEY), "0\n");
});

test("the profile names the environment for the console and for status", async () => {
  await page.goto("/console/scheduled");
  assert.equal(await page.title(), `staging (${database}) · Scheduled events · Countersign`);
  assert.match(run("status"), new RegExp(`\\nDatabase: ${database} on \\S+ \\(staging\\)\\n`));
  assert.doesNotMatch(run("status", "--database", "secret://env/DATABASE_URL"), /staging/);
});
