// Takes the docs' screenshots: an outbox after an hour of traffic, with a past pause, failed events and a held record.
import { launch, signIn, submit } from "./browser.mjs";
import { allSent, append, appendPayload, eventually, minute, receive, recordReceipt, replaceCounts, run, start, topics } from "./service.mjs";

const folder = new URL("../../../../docs/images/", import.meta.url).pathname;
const why = ["--reference", "INC-1041", "--reason"];
const topic = `shop.events.${process.pid}`;
await topics("--create", "--topic", topic, "--partitions", "3");
const rejects = (event) => event.payload.total === "0";
const receiver = await receive(rejects, (event) => (event.aggregate.id === "order-1007" ? 422 : 500), '{"error":"invalid_amount","message":"total must be greater than 0"}');
const service = await start({ topic, webhook: receiver.url, environment: "staging" });
const traffic = (left) => Math.round(70 + 25 * Math.sin(left / 8) + 12 * Math.sin(left * 2));
const browser = await launch();
try {
  for (let left = 60; left > 0; left--) {
    if (left === 44) run("outbox", "pause", "--all", ...why, "topic migration");
    if (left === 38) run("outbox", "unpause", "--all", ...why, "topic migration finished");
    if (left === 17) {
      for (let order = 1041; order <= 1052; order++) {
        append(`order-${order}`, false);
        for (let later = 0; later < order % 3; later++) append(`order-${order}`);
      }
    }
    minute(traffic(left));
    if (left > 44 || left <= 38) await eventually("all is sent", allSent);
  }
  const [, received, held] = ["1", "2", "0", "3"].map((total) => appendPayload("order-1007", { customer: "Ada", total, lines: [] }));
  appendPayload("order-1012", { customer: "Grace", total: "0", lines: [] });
  recordReceipt("search-index", received);
  const pages = [
    ["console-history", "/console/history?aggregate=order-1007", { width: 1440, height: 520 }, "light"],
    ["console", "/console", { width: 1440, height: 900 }, "light"],
    ["console-events", "/console/events", { width: 1440, height: 720 }, "light"],
    ["console-story", `/console/events/${held}`, { width: 820, height: 1100 }, "light"],
    ["console-consumers", "/console/inbox", { width: 1440, height: 900 }, "light"],
    ["console-responses", `/console/events/${held}`, { width: 820, height: 480 }, "light"],
    ["console-phone", "/console", { width: 390, height: 1240 }, "dark"],
  ];
  for (const [name, path, viewport, colorScheme] of pages) {
    const page = await signIn(browser, service.link, { live: name === "console-history", viewport, colorScheme, timezoneId: "UTC", reducedMotion: "reduce" });
    if (path === "/console") {
      // The hour is simulated within a minute, so the real counts would make one bar.
      replaceCounts(Array.from({ length: 60 }, (_, age) => [age >= 38 && age < 44 ? 0 : traffic(age + 1), age < 8 ? 5 + age : 0]));
    }
    await page.goto(path);
    if (name === "console-history") await page.locator("[data-state=HELD]").waitFor({ timeout: 120_000 });
    if (name === "console-events") for (const row of [1, 2, 3]) await page.locator("tbody input").nth(row).check();
    if (name === "console-responses") {
      await page.getByRole("link", { name: "Read responses" }).click();
      await submit(page, "Read responses", "INC-1042", "why billing rejects it");
      await page.locator("pre").first().waitFor();
    }
    await page.screenshot({ path: `${folder}${name}.png`, fullPage: ["console", "console-story", "console-consumers"].includes(name) });
    await page.context().close();
  }
} finally {
  await browser.close();
  await service.stop();
  receiver.stop();
  await topics("--delete", "--topic", topic);
}
