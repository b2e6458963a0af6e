// An on-call engineer's requests: what happened to an order, restore a lost topic, erase an order, and undo a bad deploy.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { checkBothWidths, launch, navigate, signIn, submit } from "./browser.mjs";
import { age, append, eventually, publishNumericTotals, receive, run, start, topics } from "./service.mjs";

const topic = `console.${process.pid}.${Date.now()}`;
const why = ["--reference", "INC-5", "--reason", "second operator"];
let browser, service, receiver, page;
/** Event ids by aggregate. The receiver rejects the events of `order-2`. */
const events = {};

const createTopic = () => topics("--create", "--topic", topic, "--partitions", "3");
const state = (name) => page.locator(`.subject [data-state=${name}]`);
const idInUrl = () => new URL(page.url()).pathname.split("/").pop();
const link = (name) => page.getByRole("link", { name, exact: true });

/** Reloads the page until `locator` matches `count` elements. */
const reloadUntil = (locator, count = 1) =>
  eventually(`${locator} matches ${count}`, async () => {
    await page.reload();
    return (await locator.count()) === count;
  });

async function search(id) {
  await page.getByRole("searchbox").fill(id);
  await Promise.all([page.waitForEvent("load"), page.keyboard.press("Enter")]);
}

before(async () => {
  receiver = await receive((event) => event.aggregate.id === "order-2");
  await createTopic();
  service = await start({ topic, webhook: receiver.url });
  browser = await launch();
  for (const order of ["order-1", "order-2", "order-3"]) events[order] = [append(order), append(order)];
  page = await signIn(browser, service.link);
  await page.goto("/console/history");
  await reloadUntil(page.locator("[data-state=APPLIED]"), 4);
  await reloadUntil(page.locator("[data-state=HELD]"));
});

after(async () => {
  await browser?.close();
  await service?.stop();
  receiver?.stop();
  await topics("--delete", "--if-exists", "--topic", topic);
});

test("the search box leads from an order to the subscription that holds its event", async () => {
  await page.goto("/console");
  await page.keyboard.press("/");
  await page.keyboard.type("order-2");
  await page.keyboard.press("Enter");
  await page.waitForURL("**/console/history?aggregate=order-2");
  assert.deepEqual(await page.locator("tbody .event").allInnerTexts(), events["order-2"]);
  assert.match(await page.locator("tbody").innerText(), /Published\s+billing Held[^]*billing Blocked/);
  await checkBothWidths(page, "history");

  await search(events["order-2"][0]);
  assert.match(await page.locator(".story").innerText(), /appended[^]*acknowledged[^]*billing: held/);
  await checkBothWidths(page, "timeline");
  await link("Skip").first().click();
  await link("Go back").click();
  await checkBothWidths(page, "record");

  await search("billing");
  await page.getByRole("table", { name: "Held records" }).getByRole("link", { name: events["order-2"][0] }).waitFor();
  await checkBothWidths(page, "held");
  await link("Skip all").click();
  await submit(page, "Skip all");
  await page.getByText("1 held record of 1 aggregate: subscription billing").waitFor();

  await search("order-404");
  await page.getByText("Nothing has the id order-404").waitFor();
  await checkBothWidths(page, "search");
});

test("the history filters by contract and time, and tails new events", async () => {
  await page.goto("/console/history");
  await page.getByText("Filter", { exact: true }).click();
  await page.getByLabel("Contract").fill("shop.order.placed");
  await page.getByLabel("Appended before").fill("2020-01-01T00:00:00Z");
  await checkBothWidths(page, "history-filter");
  await page.getByRole("button", { name: "Apply" }).click();
  await page.getByText("No stored events match").waitFor();
  await page.goto("/console/history?contract=shop.order.placed&since=2020-01-01T00:00:00Z");
  assert.equal(await page.locator("tbody tr").count(), 6);
  const tail = await signIn(browser, service.link, { live: true });
  await tail.goto(page.url());
  await tail.locator("tbody tr:first-child", { hasText: append("order-4") }).waitFor();
  await tail.context().close();
  await reloadUntil(page.locator("[data-state=APPLIED]"), 5);
});

async function verify() {
  await link("Recovery").click();
  await link("Verify a topic").click();
  await page.getByLabel("Destination").fill("shop-events");
  await submit(page, "Verify a topic");
  await page.waitForURL("**/console/verifications/*");
  await reloadUntil(state("DONE"));
  return (await page.locator(".figures").innerText()).replace(/\s+/g, " ");
}

test("a verification names the events of a lost topic, and one republish restores them", async () => {
  await topics("--delete", "--topic", topic);
  await createTopic();
  assert.equal(await verify(), "Found 0 Missing 7 Different 0");
  await link(events["order-1"][0]).waitFor();
  await checkBothWidths(page, "verification");
  await link("Preview a republish").click();
  await checkBothWidths(page, "republish-form");
  await page.getByRole("button", { name: "Preview a republish" }).click();
  await page.getByText("7 events of 4 aggregates").waitFor();
  await checkBothWidths(page, "republish");
  await link("Start").click();
  await page.getByRole("button", { name: "Start" }).click();
  await page.waitForURL((url) => !url.pathname.endsWith("/apply"));
  await reloadUntil(state("DONE"));
  await page.goto("/console/history");
  await reloadUntil(page.locator("[data-state=DELIVERY_RECORDED]"), 7);
  assert.equal(await verify(), "Found 7 Missing 0 Different 0");
  await link("Recovery").click();
  await checkBothWidths(page, "recovery");
});

test("a republish past the horizon waits for a second operator, whom the audit log names", async () => {
  age(events["order-1"], "8 days");
  await search("order-1");
  await link("Preview a republish").click();
  await submit(page, "Preview a republish", "INC-5");
  await page.getByText("an operator other than the one who starts it must approve it first").waitFor();
  run("bulk", "approve", idInUrl(), ...why);
  await page.reload();
  await link("Start").click();
  await page.getByRole("button", { name: "Start" }).click();
  await page.waitForURL((url) => !url.pathname.endsWith("/apply"));
  await reloadUntil(state("DONE"));

  const invalid = append("order-5", false);
  await page.goto(`/console/events/${invalid}`);
  await reloadUntil(state("HOLD"));
  run("events", "skip", invalid, ...why, "--approval", "bob");
  await search("INC-5");
  await page.locator(".approval.given").first().waitFor();
  assert.deepEqual(await page.locator(".approval.typed").allInnerTexts(), ['unverified approval reference "bob"']);
  assert.doesNotMatch(await page.locator("tbody").innerText(), /approved by bob/);
  await checkBothWidths(page, "approvals");
  await page.locator("tr:has(.typed) .name a").click();
  await page.waitForURL("**/console/audit?action=*");
  assert.equal(await page.locator("tbody tr").count(), 1);
});

test("an approver sees who requested a bulk action and why, and approves it", async () => {
  const invalid = append("order-6", false);
  await page.goto(`/console/events/${invalid}`);
  await reloadUntil(state("HOLD"));
  run("events", "skip", "--all", "--aggregate", "order-6", "--key", "bad-deploy", "--dry-run", ...why);
  await page.goto("/console/bulk");
  await page.getByText("aggregate order-6").waitFor();
  await checkBothWidths(page, "bulk-actions");
  await page.goto("/console/bulk/bad-deploy");
  await page.getByText("second operator (INC-5)").waitFor();
  await link("List the matching events").click();
  await link(invalid).waitFor();
  await page.goBack();
  await link("Approve").click();
  await submit(page, "Approve", "INC-6");
  await page.locator(".subject").getByText("approved by").waitFor();
  await page.getByText("you approved it, so another operator must start it").waitFor();
  assert.equal(await page.locator('a[href*="/apply"]').count(), 0);
  run("bulk", "apply", "bad-deploy", ...why);
  await reloadUntil(state("DONE"));
});

test("an erasure needs a second operator, keeps a legal hold and leaves a marker", async () => {
  const [kept, erased] = events["order-3"];
  run("events", "place-legal-hold", kept, ...why);
  await search("order-3");
  await link("Preview an erasure").click();
  await checkBothWidths(page, "erasure-form");
  await submit(page, "Preview an erasure", "GDPR-1");
  await page.waitForURL((url) => !url.pathname.endsWith("/preview"));
  await reloadUntil(state("PREVIEWED"));
  await page.getByText("you requested it, so another operator must approve").waitFor();
  await page.getByText("Kept because of a legal hold: 1 event").waitFor();
  await checkBothWidths(page, "erasure-preview");
  const erasure = idInUrl();
  run("erasures", "approve", erasure, ...why);
  await page.reload();
  await link("Erase").click();
  await page.getByRole("button", { name: "Erase" }).click();
  await page.waitForURL((url) => !url.pathname.endsWith("/apply"));
  await reloadUntil(state("DONE"));
  await page.getByRole("table", { name: "Records in Kafka" }).getByText(erased).first().waitFor();
  await checkBothWidths(page, "erasure");
  await navigate(page, "Admin", "Erasures");
  await checkBothWidths(page, "erasures");

  await search("order-3");
  assert.deepEqual(await page.locator("tbody .event").allInnerTexts(), [kept]);
  await page.getByText(`Erasure ${erasure} removed 1 event`).waitFor();
  await checkBothWidths(page, "history-erased");
});

test("the events of a bad deploy are kept, from the list of failed events to the subscription", async () => {
  for (const valid of [false, true, false]) append("order-9", valid);
  await page.goto("/console/events");
  await reloadUntil(link("re-append them in order"));
  assert.match(await page.locator("main").innerText(), /To keep the events of shop\.order\.placed[^]*Skip selected/);
  await checkBothWidths(page, "remedy");
  publishNumericTotals();
  await link("re-append them in order").click();
  await page.getByLabel("New version").fill("2");
  await submit(page, "Re-append failed events");
  await link("Review the bulk action").click();
  await state("PREVIEWED").waitFor();
  const bulk = idInUrl();

  await page.goto("/console");
  const awaiting = page.getByRole("region", { name: "Awaiting approval" }).getByRole("listitem").filter({ hasText: "Compensate 2 events" });
  assert.match(await awaiting.innerText(), /needs an approval/);
  await checkBothWidths(page, "awaiting");
  run("bulk", "approve", bulk, ...why);
  await awaiting.getByRole("link").click();
  await link("Start").click();
  await submit(page, "Start");
  await page.waitForURL((url) => url.pathname.endsWith(bulk));
  await reloadUntil(state("DONE"));
  await page.goto("/console/history?aggregate=order-9");
  await reloadUntil(page.locator("[data-state=APPLIED]"), 3);
  await page.goto("/console");
  assert.equal(await awaiting.count(), 0);
});
