// A receiver answers 422: an operator finds out why, retries the event and sees it delivered, all in the console.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { checkBothWidths, launch, navigate, signIn, submit } from "./browser.mjs";
import { append, appendOtherContract, database, eventually, logged, receive, recordReceipt, run, start, topics } from "./service.mjs";

const topic = `consumers.${process.pid}.${Date.now()}`;
const BODY = '<img src="x" onerror="alert(1)"> no account for hunter2\n\u001b[31m';
let browser, service, receiver, page, event;
const failing = new Set(["order-1", "order-2"]);

const link = (name) => page.getByRole("link", { name, exact: true });
const table = (name) => page.getByRole("table", { name, exact: true });
const heading = () => page.locator("main > .subject").innerText();
const timeline = () => page.locator(".story li > p:first-of-type").allInnerTexts();

/** Opens a page until it has this text. */
const shows = (path, text) =>
  eventually(`${path} shows ${text}`, async () => {
    await page.goto(path);
    return page.getByText(text).count();
  });

before(async () => {
  receiver = await receive((envelope) => failing.has(envelope.aggregate.id), 422, BODY);
  await topics("--create", "--topic", topic, "--partitions", "1");
  service = await start({ topic, webhook: receiver.url });
  event = append("order-1");
  browser = await launch();
  page = await signIn(browser, service.link);
  await shows(`/console/events/${event}`, "billing holds it");
});

after(async () => {
  await browser?.close();
  await service?.stop();
  receiver?.stop();
  await topics("--delete", "--topic", topic);
});

test("an operator follows an event from a 422 to its retry and delivery", async () => {
  await page.goto("/console");
  await navigate(page, "Consumers");
  assert.match(await table("Held records").innerText(), /order order-1\s+billing\s+\S+\s+shop\.order\.placed\.v1[^]*422/);
  await table("Held records").getByRole("link", { name: event }).click();
  assert.equal(await heading(), "Published Kafka has this event. billing holds it.");
  assert.match((await timeline()).join("\n"), /^appended.*\nsent; acknowledged.*\nbilling: attempt failed: .*422.*\nbilling: held.*$/);
  assert.doesNotMatch(await page.content(), /hunter2/);

  await link("Read responses").click();
  await submit(page, "Read responses", "INC-422", "why billing rejects it");
  assert.match(await page.locator("main pre").first().innerText(), /^<img src="x" onerror="alert\(1\)"> no account for hunter2/);
  assert.equal(await page.locator("main img").count(), 0);

  await link("Go back").click();
  failing.delete("order-1");
  await link("Retry").click();
  await submit(page, "Retry", "INC-422", "the account exists now");
  await shows(`/console/events/${event}`, "billing applied it");
  assert.equal(await heading(), "Published Kafka has this event. billing applied it.");
  assert.deepEqual((await timeline()).slice(-2), ["Retry held record by developer", "billing: applied"]);

  await navigate(page, "Admin", "Audit");
  assert.match(await page.locator("tr", { hasText: "why billing rejects it" }).innerText(), /Read failed attempts/);
  assert.doesNotMatch((await page.content()) + logged(), /hunter2/);
});

test("the commands name a held record's aggregate, contract and attempts", async () => {
  const held = append("order-2");
  await shows(`/console/events/${held}`, "billing holds it");
  const line = run("inbox", "list");
  assert.match(line, / {2}order order-2 {2}shop\.order\.placed\.v1 {2}/);
  for (const output of [run("inbox", "show", line.split(" ")[0]), run("events", "show", held)]) {
    assert.match(output, /attempt failed: .*422/);
    assert.doesNotMatch(output, /hunter2/);
  }
});

test("the pages of a held event fit a phone and a desktop", async () => {
  await page.goto("/console/inbox");
  await table("Held records").locator(".event a").first().click();
  await checkBothWidths(page, "held-event");
  await page.goBack();
  await table("Held records").locator(".name a").click();
  assert.match(await page.locator(".facts").innerText(), /Aggregate\s+order order-2\s+Contract\s+shop\.order\.placed\.v1/);
  await checkBothWidths(page, "held-record");
  await link("Read responses").click();
  await submit(page, "Read responses");
  await page.locator("main pre").first().waitFor();
  await checkBothWidths(page, "responses");
});

test("the timeline of an invalid payload has its failure", async () => {
  const invalid = append("order-3", false);
  await shows(`/console/events/${invalid}`, "INVALID_PAYLOAD");
  assert.match((await timeline())[1], /^failed and entered HOLD: INVALID_PAYLOAD: \/total/);
  assert.match(run("events", "show", invalid), /Z {2}failed and entered HOLD: INVALID_PAYLOAD/);
  await checkBothWidths(page, "invalid-event");
});

test("a legal hold can be removed only while there is one", async () => {
  await page.goto(`/console/events/${event}`);
  const enabled = () => page.locator(".acts a", { hasText: "legal hold" }).allTextContents();
  assert.deepEqual(await enabled(), ["Place legal hold"]);
  await page.getByText("Other actions").click();
  await link("Place legal hold").click();
  await submit(page, "Place legal hold");
  await page.waitForURL("**#latest");
  assert.deepEqual(await enabled(), ["Remove legal hold"]);
  assert.match(run("events", "show", event), /legal hold +yes/);
});

test("Consumers lists one that only calls receive, and counts filtered records", async () => {
  recordReceipt("<b>search</b>", event);
  appendOtherContract("order-4");
  await eventually("a record is filtered out", async () => {
    await page.goto("/console/inbox");
    return (await table("Subscriptions").locator("[data-label=filtered]").allInnerTexts())[0] === "1";
  });
  assert.match(await table("Receive-only consumers").innerText(), new RegExp(`<b>search</b>\\s+\\d{4}-.*\\s+${event}`));
  await page.getByText("whether they are running are not monitored").waitFor();
  await checkBothWidths(page, "consumers-all");
  await table("Receive-only consumers").getByRole("link", { name: event }).click();
  assert.match(await heading(), /<b>search<\/b>, billing applied it\./);

  assert.match(run("subscriptions", "list"), /\n<b>search<\/b> {2}RECEIVE_ONLY {2}last receipt .*\n.*not monitored/);
  assert.equal(JSON.parse(run("--json", "subscriptions", "list")).name, "billing");
  assert.equal(JSON.parse(run("--json", "subscriptions", "list", "--receive-only")).lastEventId, event);
});

test("every page names the environment, and the database to those who are signed in", async () => {
  for (const path of ["/console", `/console/events/${event}/payload`, "/console/runbooks", "/console/nothing"]) {
    await page.goto(path);
    assert.match(await page.title(), new RegExp(`^development \\(${database}\\) · `), path);
    assert.match(await page.locator(".deployment").innerText(), new RegExp(`^development Database ${database} on \\S+:\\d+$`), path);
  }
  const visitor = await browser.newPage();
  for (const path of ["/console", "/console/runbooks"]) {
    await visitor.goto(new URL(path, service.link).href);
    assert.match(await visitor.title(), /^development · /);
    assert.ok(!(await visitor.content()).includes(database), path);
  }
});
