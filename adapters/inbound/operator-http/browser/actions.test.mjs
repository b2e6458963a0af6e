// The console and the commands that it and the CLI print do what they say.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { checkBothWidths, launch, signIn, submit } from "./browser.mjs";
import {
  append, appendInvalid, appendMany, eventually, paste, profilePath, publishNumericTotals, receive, run, scheduleByKey, start, topics,
} from "./service.mjs";

const topic = `actions.${process.pid}.${Date.now()}`;
const WHY = ["--reference", "INC-1", "--reason", "the request's reason"];
let browser, service, receiver, page, token;
let rejecting = true;

const text = (selector = "main") => page.locator(selector).innerText();
const confirmation = () => text(".confirmation");
const link = (name) => page.getByRole("link", { name, exact: true }).first();
const lines = (...words) => run("--json", ...words).split("\n").filter(Boolean).map((line) => JSON.parse(line));
const failed = (count) => eventually(`${count} events have failed`, () => lines("events", "list").length === count);
const cli = (words) => paste(`countersign --profile ${profilePath} ${words}`);

/** The command that starts with these words, up to the end of its line or its closing backtick. */
const printed = (output, words) => new RegExp(`countersign ${words}[^\`\n]*`).exec(output)[0];

async function held(order) {
  const event = append(order);
  const { record } = await eventually("a record is held", () => lines("inbox", "list").find((one) => one.eventId === event));
  return { event, record };
}

/** Submits a form twice, as a double click on a slow link does: the browser never sees the first response. */
async function submitTwice(button) {
  await page.route("**/*", async (route) => {
    await route.fetch({ maxRedirects: 0, headers: await route.request().allHeaders() });
    await route.continue();
  }, { times: 1 });
  await submit(page, button);
  await page.locator(".confirmation").waitFor();
}

before(async () => {
  receiver = await receive((event) => rejecting && event.aggregate.id.startsWith("held"));
  await topics("--create", "--topic", topic, "--partitions", "1");
  service = await start({ topic, webhook: receiver.url });
  token = new URL(service.link).searchParams.get("token");
  browser = await launch();
  page = await signIn(browser, service.link);
  page.setDefaultTimeout(15_000);
});

after(async () => {
  await browser?.close();
  await service?.stop();
  receiver?.stop();
  await topics("--delete", "--topic", topic);
});

test("a command that the CLI prints acts on the same deployment, whatever its id", async () => {
  appendInvalid("-it's 1", "e.1");
  await failed(1);
  const skip = printed(cli("events show e.1").output, "events skip");
  const skipped = paste(skip);
  assert.equal(skipped.status, 0, `${skip}\n${skipped.output}`);
  const shown = paste(printed(skipped.output, "events show")).output;
  assert.match(shown, /^e\.1 {2}SKIPPED[^]*billing: NOT_RECORDED \(not published[^]*Skip event \(skip_with_gap\)/);

  const { record } = await held("held-1");
  const inline = `COUNTERSIGN_PROFILE=${profilePath} countersign inbox show ${record} --database secret://env/DATABASE_URL`;
  const discard = printed(paste(inline).output, "inbox skip");
  assert.match(discard, /--database secret:\/\/env\/DATABASE_URL/);
  assert.equal(paste(discard).status, 0, discard);
  assert.deepEqual(lines("inbox", "list"), []);
});

test("the command on each page runs against the console's server", async () => {
  const aggregate = encodeURIComponent("-it's 1");
  for (const path of [
    "", "/events/e.1", `/events?state=SKIPPED&aggregate=${aggregate}`, `/history?aggregate=${aggregate}&aggregateType=order`,
    "/scopes", "/scheduled", "/bulk", "/inbox", "/replays", "/erasures", "/audit?subject=e.1&since=2020-01-01",
    "/events/e.1/keep", "/events/e.1/release", "/events/e.1/payload", "/outbox/fence", "/outbox/lift",
  ]) {
    await page.goto(`/console${path}`);
    const commands = await page.locator(".command code").allInnerTexts();
    assert.notDeepEqual(commands, [], path);
    for (const command of commands) {
      const { status, output } = paste(command, { COUNTERSIGN_TOKEN: token });
      assert.equal(status, 0, `${command}\n${output}`);
    }
  }
});

test("a skipped event is not awaited by its subscriptions", async () => {
  await page.goto("/console/events/e.1");
  assert.match(await text(), /billing\s+Not published/);
  assert.doesNotMatch(await text(), /Not consumed yet|skip_with_gap/);
});

test("re-appending keeps the list's filter, and history shows each original beside its replacement", async () => {
  const originals = [append("order-7", false), append("order-7", false)];
  const later = append("order-7");
  appendMany(5, false, "other-");
  await failed(7);
  publishNumericTotals();

  await page.goto("/console/events?aggregate=order-7");
  await link("re-append them in order").click();
  await page.getByLabel("New version").fill("2");
  await checkBothWidths(page, "re-append");
  await submit(page, "Re-append failed events", "INC-7", "totals are numbers");
  await link("Review the bulk action").click();
  assert.match(await text(), /2 events of 1 aggregate: .*aggregate order-7/);

  const bulk = new URL(page.url()).pathname.split("/").pop();
  await link("Approve").click();
  assert.match(await text(".effect"), /A different operator must then start it/);
  await submitTwice("Approve");
  assert.match(await text(), /Unavailable: you have approved it already[^]*Unavailable: you approved it/);
  await checkBothWidths(page, "approved-bulk");

  const started = cli(`bulk apply ${bulk} --reference CHG-2 --reason go`);
  assert.equal(started.status, 0, started.output);
  assert.match(started.output, /countersign: .*PREVIEWED[^]*aggregate order-7[^]*totals are numbers \(INC-7\)/);
  assert.match(run("audit", "list", "--subject", originals[0]), /Compensate event .*totals are numbers \(INC-7\)/);

  const history = lines("events", "history", "--aggregate", "order-7");
  const replacements = originals.map((id) => history.find((event) => event.replaces?.eventId === id).eventId);
  const expected = [originals[0], replacements[0], originals[1], replacements[1], later];
  assert.deepEqual(history.map((event) => event.eventId), expected);
  assert.deepEqual(lines("events", "history", "--aggregate", "order-7", "--newest-first").map((event) => event.eventId), expected.toReversed());

  await page.goto("/console/history?aggregate=order-7");
  assert.match(await text(), new RegExp(`Replaced with ${replacements[0]}\\s*, by local:[^]*Replaces ${originals[0]}`));
  await checkBothWidths(page, "replaced-history");
  await link(replacements[0]).click();
  assert.match(await text(".story"), new RegExp(`re-appended in place of ${originals[0]} by local:`));
  await checkBothWidths(page, "replacement");
});

test("a later approval is shown beside the one that it replaces, and an ended action offers none", async () => {
  const bulk = "bulk-1";
  cli(`events skip --all --key ${bulk} --reference INC-2 --reason obsolete`);
  run("bulk", "approve", bulk, ...WHY);
  await page.goto(`/console/bulk/${bulk}/approve`);
  assert.match(await text(".effect"), /replaces that of local:/);
  await submit(page, "Approve");
  assert.match(await text(".facts"), /Replaced approval\s+by local:[^]*Approved\s+by/);
  assert.match(run("bulk", "show", bulk), /replaced approval by local:.*\n {2}approved by/);

  await page.goto("/console/bulk");
  for (const width of [390, 1280]) {
    await page.setViewportSize({ width, height: 900 });
    const broken = await page.locator(".person").evaluateAll((names) =>
      names.filter((name) => name.scrollWidth > name.clientWidth || name.offsetHeight > 30
        || name.getBoundingClientRect().right > name.closest("td").getBoundingClientRect().right).length);
    assert.equal(broken, 0, `at ${width} px`);
  }
  await checkBothWidths(page, "bulk-list");

  await page.goto(`/console/bulk/${bulk}/cancel`);
  await submitTwice("Cancel");
  assert.equal(await confirmation(), "Cancelled.");
  assert.equal(await page.locator(".acts").count(), 0);
});

test("a retry says that it is only queued, and that the subscription is paused", async () => {
  const { event, record } = await held("held-2");
  await page.goto("/console/inbox");
  await link("Pause subscription").click();
  await submit(page, "Pause subscription");
  assert.equal(new URL(page.url()).pathname, "/console/inbox");
  await eventually("it is paused", () => lines("subscriptions", "list")[0].state === "PAUSED");
  assert.match(await confirmation(), /billing/);
  await checkBothWidths(page, "confirmed");
  await page.reload();
  assert.equal(await page.locator(".confirmation").count(), 0);

  await page.getByLabel(`Select ${record}`).check();
  await page.getByRole("button", { name: "Retry selected" }).click();
  await submit(page, "Retry selected");
  assert.match(await text(), /Queued for retry\.\s+Warning: the subscription is paused/);
  assert.match(run("inbox", "retry", record, ...WHY), /queued for retry[^]*the subscription is paused/);

  rejecting = false;
  run("subscriptions", "unpause", "billing", ...WHY);
  await eventually("it is delivered", () => lines("inbox", "list").length === 0);
  rejecting = true;
  await page.goto(`/console/inbox/${record}`);
  await checkBothWidths(page, "delivered-record");
  await link(event).click();
  assert.match(await text(), /billing applied it/);
  assert.match(cli(`inbox show ${record}`).output, new RegExp(`countersign events show ${event}`));
});

test("a form that is submitted twice ends like one that is submitted once", async () => {
  const { record } = await held("held-3");
  await page.goto(`/console/inbox/${record}/skip`);
  await page.getByLabel("Approval").fill("CHG-1");
  await submitTwice("Skip");
  assert.equal(await confirmation(), "Skipped the record.");

  await page.goto(`/console/scheduled/${scheduleByKey("reminder-1", "order-9")}/cancel`);
  await page.getByLabel("Approval").fill("CHG-1");
  await submitTwice("Cancel event");
  assert.equal(await confirmation(), "Cancelled the scheduled event.");

  for (const [word, button] of [["freeze", "Freeze appends"], ["resume", "Unfreeze appends"]]) {
    await page.goto(`/console/outbox/${word}`);
    await submitTwice(button);
  }

  await page.goto("/console/erasures/preview?aggregate=held-3");
  await submit(page, "Preview an erasure", "INC-3", "a customer's request");
  const erasure = new URL(page.url()).pathname.split("/").pop();
  run("erasures", "follow", erasure);
  assert.match(cli(`erasures approve ${erasure} --reference INC-3 --reason checked`).output, /reason: a customer's request/);
  await page.goto(`/console/erasures/${erasure}/apply`);
  assert.match(await text(".facts"), /Reason\s+a customer's request/);
  await submitTwice("Erase");
  assert.equal(await confirmation(), "Started the erasure.");
});

test("search and history find scheduled events, and respect an aggregate's type", async () => {
  const event = scheduleByKey("reminder-2", "1001");
  for (const query of ["1001", "order 1001"]) {
    await page.goto(`/console/search?q=${query}`);
    assert.match(await text(), new RegExp(`Scheduled events[^]*${event}`));
  }
  await checkBothWidths(page, "scheduled-history");
  assert.match(run("events", "history", "--aggregate", "1001"), new RegExp(`${event} {2}SCHEDULED`));
  for (const query of ["invoice 1001", "invoice order-7"]) {
    await page.goto(`/console/search?q=${query}`);
    assert.match(await text(), /Nothing has the id/);
  }
});

test("a pause is set by the aggregate's id, shown by it, and offered for removal", async () => {
  await page.goto("/console");
  await link("Pause outbox publishing").click();
  await page.getByLabel("Target").selectOption("An aggregate");
  await page.getByLabel("Name").fill("order-404");
  await submit(page, "Pause outbox publishing");
  assert.match(await text(".refused"), /Name: must be the id/);
  await page.getByLabel("Name").fill("order-7");
  await submit(page, "Pause outbox publishing");
  assert.match(await text(), /Operator pauses\s+Paused\s+the aggregate order order-7/);
  assert.match(run("outbox", "status"), /paused by an operator: the aggregate order order-7/);

  await link("Unpause outbox publishing").click();
  assert.deepEqual(await page.locator("option").allInnerTexts(), ["the aggregate order order-7"]);
  await checkBothWidths(page, "unpause");
  run("aggregates", "unpause", "order order-7", ...WHY);
  await submit(page, "Unpause outbox publishing");
  assert.match(await text(".refused[role=alert]"), /has no pause of its own/);
});

test("the oldest undelivered event is listed during a pause of the whole outbox", async () => {
  cli("events skip --all --key bulk-2 --reference INC-2 --reason obsolete");
  await page.goto("/console/bulk/bulk-2/approve");
  await submit(page, "Approve");
  run("bulk", "apply", "bulk-2", ...WHY);

  await page.goto("/console/outbox/fence");
  await submit(page, "Pause outbox publishing");
  const event = append("order-8");
  await page.goto("/console");
  await page.getByRole("link", { name: "Oldest undelivered" }).click();
  assert.match(await text(), new RegExp(event));
  run("outbox", "unpause", "--all", ...WHY);
});

test("the replay form refuses what would find nothing, and the next operator sees the request", async () => {
  const good = { Consumer: "billing", Topic: topic, "Written at or after": "2020-01-04 21:22:44 UTC", "Written before": "2100-01-01" };
  async function preview(fields) {
    await page.goto("/console/replays/count?anew=true");
    for (const [label, value] of Object.entries({ ...good, ...fields })) await page.getByLabel(label, { exact: true }).fill(value);
    await submit(page, "Preview a replay", "INC-5", "a bug in billing");
  }
  for (const [fields, error] of [
    [{ Consumer: "biling" }, /Consumer: must be a consumer that has run: billing/],
    [{ Topic: "@shop-events" }, /Topic: must be a topic that the consumer reads/],
    [{ Partition: "1" }, /Partition: must be from 0 to 0/],
    [{ Partition: "0", "Start offset": "5", "End offset": "2" }, /End offset: must be greater/],
    [{ "Written before": "2019-01-01" }, /Written before: must be later/],
  ]) {
    await preview(fields);
    assert.match(await text(".refused"), error);
  }
  assert.deepEqual(await page.locator("#consumer-names option").evaluateAll((all) => all.map((one) => one.value)), ["billing"]);
  await checkBothWidths(page, "replay-form");

  await preview({ Topic: "shop-events", Contract: "shop.order.placed.v1" });
  const request = /written at or after 2020-01-04T21:22:44Z, written before 2100-01-01T00:00:00Z, contract shop.order.placed, version 1[^]*(INC-5: a bug in billing|a bug in billing \(INC-5\))/;
  const own = new URL(page.url()).pathname;
  for (const path of [own, `${own}/approve`, `${own}/begin`, "/console/replays"]) {
    await page.goto(path);
    assert.match(await text(), request, path);
    await checkBothWidths(page, `replay-${path.split("/").pop().slice(0, 7)}`);
  }
  assert.match(run("replay", "list"), request);
});

test("a filter names the field that it refuses, and the audit log says what was denied", async () => {
  await page.goto("/console/history?since=yesterday");
  assert.match(await text(".refused"), /Appended at or after: must be a date or a time/);

  appendInvalid("order-10", "e-10");
  await failed(1);
  cli("events skip --all --key bulk-3 --reference INC-2 --reason obsolete");
  run("bulk", "approve", "bulk-3", ...WHY);
  assert.equal(cli("bulk apply bulk-3 --reference INC-2 --reason mine").status, 10);
  await page.goto("/console/audit");
  assert.match(await text(), /Denied: Start bulk action[^]*self-approval[^]*Unpause publishing/);
  assert.doesNotMatch(await text("tbody"), /_fence|_bulk/);
  await checkBothWidths(page, "audit-words");
});

test("a refresh keeps the keyboard focus in its row", async () => {
  const live = await signIn(browser, service.link, { live: true });
  await live.clock.install();
  await live.goto("/console/history?aggregate=order-7");
  const focusedRow = () => live.evaluate(() => document.activeElement.closest("tr")?.rowIndex);
  await live.locator("tbody tr").nth(2).getByRole("link").first().focus();
  const table = await live.locator("table").elementHandle();
  await live.clock.runFor(5000);
  await eventually("the page is refreshed", () => table.evaluate((element) => !element.isConnected));
  assert.equal(await focusedRow(), 3);
});
