// An operator counts, finds and cancels scheduled events.
import assert from "node:assert/strict";
import { test } from "node:test";
import { checkBothWidths, launch, navigate, signIn, submit } from "./browser.mjs";
import { run, schedule, start } from "./service.mjs";

test("counts, finds and cancels a scheduled event", async (t) => {
  const browser = await launch();
  t.after(() => browser.close());
  const service = await start();
  t.after(() => service.stop());
  schedule("order-1", 101);
  const event = schedule("<b>order-2</b>", 1);
  const page = await signIn(browser, service.link);
  const cancel = page.getByRole("table").getByRole("link", { name: "Cancel" });

  await navigate(page, "Events", "Scheduled");
  await page.getByText("Total: 102").waitFor();
  await page.getByRole("link", { name: "Next page" }).click();
  await page.getByText("2 events on this page").waitFor();
  await checkBothWidths(page, "scheduled");

  await page.locator("details.filter summary").click();
  await page.locator("details.filter").getByLabel("Aggregate ID").fill("<b>order-2</b>");
  await page.getByRole("button", { name: "Apply" }).click();
  await page.getByText("Total: 1", { exact: true }).waitFor();
  await cancel.click();
  await page.getByLabel("Approval").fill("CHG-1");
  await submit(page, "Cancel scheduled event");
  await page.getByText(`${event}: cancelled`).waitFor();
  assert.equal(run("scheduled", "count"), "101\n");
  assert.match(run("audit", "list"), /cancel_scheduled/);
});
