// Two tenants that both have an order `shared-1`.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { checkBothWidths, launch, signIn, submit } from "./browser.mjs";
import { appendInvalidFor, eventually, start } from "./service.mjs";

const TENANT = "globex-international-holdings-emea";
let browser, service, page, event;

before(async () => {
  service = await start();
  browser = await launch();
  appendInvalidFor("acme", "shared-1");
  event = appendInvalidFor(TENANT, "shared-1");
  page = await signIn(browser, service.link);
  await eventually("both events have failed", async () => {
    await page.goto("/console/events");
    return (await page.locator("td.name").count()) === 2;
  });
});

after(async () => {
  await browser?.close();
  await service?.stop();
});

test("each page shows the tenant, and a link keeps it", async () => {
  for (const path of ["history?aggregate=shared-1", `events?tenant=${TENANT}`, `events/${event}`, "scopes"]) {
    await page.goto(`/console/${path}`);
    assert.ok(await page.getByText(`of tenant ${TENANT}`).first().isVisible(), path);
    await checkBothWidths(page, `tenants-${path.replace(/\?.*/, "").replace(/\/.*/, "-one")}`);
  }

  await page.getByTitle(`order shared-1 of tenant ${TENANT}`).click();
  await page.waitForURL(/history/);
  assert.deepEqual(await page.locator("td.name").allTextContents(), [`order shared-1 of tenant ${TENANT}`]);
});

test("the pause form names the matches, and takes the tenant", async () => {
  await page.goto("/console/outbox/fence?kind=SCOPE&name=shared-1");
  await submit(page, "Pause outbox publishing");
  await page.getByText("order shared-1 of tenant acme").first().waitFor();
  await checkBothWidths(page, "tenants-pause");

  await page.getByLabel("Tenant").fill("acme");
  await submit(page, "Pause outbox publishing");
  await page.waitForURL((url) => url.pathname === "/console");
  assert.ok(await page.getByText("the aggregate order shared-1 of tenant acme").isVisible());
});
