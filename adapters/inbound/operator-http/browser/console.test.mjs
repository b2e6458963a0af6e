// What only a browser can tell: how the pages look, whether everybody can use them, and that its rules hold.
import assert from "node:assert/strict";
import { createServer } from "node:http";
import { after, before, test } from "node:test";
import { checkBothWidths, launch, navigate, signIn, submit } from "./browser.mjs";
import { append, eventually, run, start } from "./service.mjs";

let browser, service, origin;
const bad = [];

before(async () => {
  service = await start();
  origin = new URL(service.link).origin;
  browser = await launch();
  for (const order of ["order-1041", "order-1042", "order-1043", "order-1044"]) {
    bad.push(append(order, false));
    for (let later = 0; later < 3; later++) append(order);
  }
  const page = await open();
  await eventually("all are in trouble", async () => {
    await page.goto(`${origin}/console/events`);
    return (await page.locator(".blocks").count()) === bad.length;
  });
  await page.context().close();
  const why = ["--reference", "INC-1", "--reason", "somebody has to agree"];
  run("events", "skip", "--all", "--dry-run", "--key", "selection-1", ...why);
  run("replay", "count", "billing", "--topic", "shop.events", "--reprocess", "--key", "replay-1", ...why);
});

after(async () => {
  await browser?.close();
  await service?.stop();
});

const open = (options) => signIn(browser, service.link, options);

test("every page fits three widths, and passes axe on a phone and a desktop", async () => {
  const pages = {
    overview: "/console",
    events: "/console/events",
    filtered: "/console/events?state=HOLD",
    story: `/console/events/${bad[0]}`,
    skip: `/console/events/${bad[0]}/skip`,
    fence: "/console/outbox/fence",
    select: "/console/select/requeue?failure=INVALID_PAYLOAD",
    aggregates: "/console/scopes",
    decisions: "/console/bulk",
    decision: "/console/bulk/selection-1",
    export: "/console/bulk/selection-1/export",
    compensation: "/console/actions/preview_compensation",
    consumers: "/console/inbox",
    replays: "/console/replays",
    replay: "/console/replays/replay-1",
    count: "/console/replays/count",
    audit: "/console/audit",
    controls: "/console/controls",
    freeze: "/console/outbox/freeze",
    deployment: "/console/deployment",
    runbooks: "/console/runbooks",
    runbook: "/console/runbooks/TROUBLE",
    refused: "/console/nothing",
    "sign-in": "/console/sign-in",
  };
  const page = await open();
  for (const [name, path] of Object.entries(pages)) {
    const status = (await page.goto(path)).status();
    assert.equal(status, { refused: 404, "sign-in": 401 }[name] ?? 200, path);
    await checkBothWidths(page, name);
  }
  await page.context().close();
});

test("failure reasons are shown whole, and a payload is formatted", async () => {
  const page = await open({ viewport: { width: 390, height: 900 } });
  for (const path of ["/console/events", "/console/scopes", "/console/history?state=HOLD"]) {
    await page.goto(path);
    const reason = page.locator("td", { hasText: "/total" }).first();
    assert.ok(await reason.evaluate((cell) => cell.scrollWidth <= cell.clientWidth), `${path} cuts the reason off`);
    assert.equal(await page.locator("[data-state=HOLD]").first().innerText(), "On hold");
  }
  await page.goto(`/console/events/${bad[0]}/payload`);
  await submit(page, "Read payload");
  assert.match(await page.locator("pre").first().innerText(), /^{\n {2}"customer": "Ada",\n/);
  await checkBothWidths(page, "payload");
  await page.context().close();
});

test("appends are frozen and unfrozen on the Controls page", async () => {
  const page = await open();
  assert.doesNotMatch(await page.locator("main").innerText(), /Freeze appends|Switch authority/);
  await navigate(page, "Admin", "Controls");
  await page.getByRole("link", { name: "Freeze appends" }).click();
  await submit(page, "Freeze appends");
  await page.getByRole("link", { name: "Unfreeze appends" }).click();
  await submit(page, "Unfreeze appends");
  await page.locator(".confirmation").waitFor();
  assert.equal(await page.locator("[data-state=FROZEN]").count(), 0);
  await page.context().close();
});

/** Presses Tab until something with this text has the focus. */
async function tabTo(page, text) {
  for (let times = 0; times < 60; times++) {
    await page.keyboard.press("Tab");
    const focused = await page.evaluate(() => document.activeElement.innerText ?? "");
    if (focused.trim().startsWith(text)) return;
  }
  assert.fail(`the keyboard does not reach ${text}`);
}

test("a failed event links to its runbook, and runbooks link to each other", async () => {
  const page = await open();
  for (const path of ["/console", "/console/events", "/console/scopes", `/console/events/${bad[0]}`]) {
    await page.goto(origin + path);
    await page.getByRole("link", { name: "Runbook: INVALID_PAYLOAD" }).first().click();
    await page.waitForURL("**/console/runbooks/INVALID_PAYLOAD");
    await page.getByRole("heading", { name: "Verify recovery" }).waitFor();
  }
  await page.getByRole("navigation", { name: "Console" }).getByRole("link", { name: "Runbooks" }).click();
  await page.waitForURL("**/console/runbooks");
  await page.locator('article a[href="/console/runbooks/TROUBLE"]').first().click();
  await page.getByRole("heading", { level: 1, name: "TROUBLE" }).waitFor();
  // The runbooks on authentication must be readable when signing in fails.
  await page.getByRole("button", { name: "Sign out" }).click();
  await page.getByRole("link", { name: "Runbook: NO_TOKEN" }).click();
  await page.getByRole("heading", { level: 1, name: "NO_TOKEN" }).waitFor();
  await page.context().close();
});

test("an event is skipped by the keyboard alone", async () => {
  const page = await open();
  await tabTo(page, "Events on hold");
  await page.keyboard.press("Enter");
  await page.waitForURL("**/console/events*");
  await tabTo(page, bad[1]);
  await page.keyboard.press("Enter");
  await page.waitForURL(`**/${bad[1]}`);
  await tabTo(page, "Skip");
  await page.keyboard.press("Enter");
  await page.waitForURL("**/skip");
  for (const text of ["INC-7", "nobody needs it", "CHG-12"]) {
    await page.keyboard.press("Tab");
    while (await page.evaluate(() => !document.activeElement.matches("main input"))) await page.keyboard.press("Tab");
    await page.keyboard.type(text);
  }
  await page.keyboard.press("Enter");
  await page.waitForURL("**#latest");
  assert.match(await page.locator("#latest").innerText(), /nobody needs it \(INC-7\)\s+unverified approval reference "CHG-12"/);
  assert.equal(await page.locator(".subject .state").innerText(), "Skipped");
  await page.context().close();
});

test("without a script everything works, and a stale decision says what changed", async () => {
  const page = await open({ javaScriptEnabled: false });
  await page.goto(`${origin}/console/events/${bad[2]}/skip`);
  const late = await page.context().newPage();
  await late.goto(`${origin}/console/events/${bad[2]}/skip`);
  for (const form of [page, late]) {
    await form.getByLabel("Incident or change").fill("INC-8");
    await form.getByLabel("Reason").fill("we ask the shop");
    await form.getByLabel("Approval").fill("CHG-12");
    await form.getByRole("button", { name: "Skip" }).click();
  }
  assert.match(await page.locator("#latest").innerText(), /we ask the shop/);
  assert.match(await late.getByRole("alert").innerText(), /CHANGED[^]*Skipped generation 1, version 2/);
  await page.context().close();
});

test("many events are decided about together, and the audit tells of it", async () => {
  const page = await open({ live: true });
  const why = ["--reference", "INC-3", "--reason", "waiting for the shop"];
  run("outbox", "pause", "--all", ...why);
  run("events", "hold", append("order-3000"), ...why);
  run("outbox", "unpause", "--all", ...why);
  await page.goto(`${origin}/console/events?aggregate=order-3000`);
  await page.getByRole("link", { name: "Requeue all" }).click();
  await page.getByLabel("Incident or change").fill("INC-9");
  await page.getByLabel("Reason").fill("the shop is ready");
  await page.getByRole("button", { name: "Requeue all" }).click();
  await page.locator("[data-state=PREVIEWED]").waitFor();
  await page.getByRole("link", { name: "Start" }).click();
  // The reasons are those of the selection.
  await page.getByRole("button", { name: "Start" }).click();
  // Nobody reloads: the page asks again by itself.
  await page.locator("[data-state=DONE]").waitFor();
  await page.goto(`${origin}/console/audit`);
  await page.locator("tr", { hasText: "INC-9" }).getByText("the shop is ready").first().waitFor();
  await page.context().close();
});

test("an aggregate is kept back and let go", async () => {
  const page = await open();
  await page.goto(`${origin}/console/events/${append("order-2000")}`);
  await page.getByRole("link", { name: "Pause aggregate" }).click();
  await submit(page, "Pause outbox publishing");
  await page.locator(".confirmation").waitFor();
  append("order-2000");
  const kept = page.locator("tr", { hasText: "order order-2000" });
  await eventually("its next event waits", async () => {
    await page.goto(`${origin}/console/scopes`);
    return kept.count();
  });
  assert.match(await kept.innerText(), /Paused by an operator/);
  await kept.getByRole("link", { name: "Unpause" }).click();
  await submit(page, "Unpause outbox publishing");
  await page.waitForURL("**/console/scopes");
  await eventually("it goes", async () => {
    await page.goto(`${origin}/console/scopes`);
    return (await kept.count()) === 0;
  });
  await page.context().close();
});

test("a replay is asked for, followed and given up; an approver finds what waits for one", async () => {
  const page = await open();
  await navigate(page, "Consumers", "Replays");
  await page.getByRole("link", { name: "Preview a replay" }).click();
  await page.getByRole("textbox", { name: "Consumer" }).fill("billing");
  await page.getByLabel("Topic").fill("shop.events");
  await page.getByLabel("Partition").fill("0");
  await submit(page, "Preview a replay");
  await page.getByText("Waiting for a running consumer named billing").first().waitFor();
  await page.getByRole("link", { name: "Cancel" }).click();
  // The reasons are those of the replay.
  await page.getByRole("button", { name: "Cancel" }).click();
  await page.locator("[data-state=CANCELLED]").waitFor();
  await navigate(page, "Events", "Bulk actions");
  await page.getByRole("link", { name: /^Skip 4 events/ }).click();
  await page.getByText("an operator other than the one who starts it must approve it first").waitFor();
  assert.ok(page.url().endsWith("/console/bulk/selection-1"));
  await page.context().close();
});

test("a link from a chat leads to its page, and another site's form does nothing", async () => {
  const page = await open();
  const target = `${origin}/console/outbox/freeze`;
  const chat = createServer((_, answer) => {
    answer.setHeader("content-type", "text/html");
    answer.end(`<a href="${origin}/console/events">look</a><form method="post" action="${target}"><button>win</button></form>`);
  });
  await new Promise((resolve) => chat.listen(0, "127.0.0.1", resolve));
  // Another name is another site.
  const elsewhere = `http://localhost:${chat.address().port}/`;
  await page.goto(elsewhere);
  await page.getByText("look").click();
  await page.getByRole("heading", { name: "Events", exact: true }).waitFor();
  await page.goto(elsewhere);
  await page.getByText("win").click();
  await page.getByText("The form was submitted from another site").waitFor();
  chat.close();
  chat.closeAllConnections();
  await page.context().close();
});
