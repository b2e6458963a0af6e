// Chromium, and the layout and accessibility checks that every page must pass.
import assert from "node:assert/strict";
import { mkdirSync, readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { setTimeout as pause } from "node:timers/promises";
import { chromium } from "playwright-core";

const axe = readFileSync(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8");

/** The directory for screenshots. */
const pictures = new URL("../../../../target/console/", import.meta.url).pathname;

/** Polls until `look` returns something. */
export async function eventually(what, look) {
  for (const end = Date.now() + 60_000; Date.now() < end; await pause(300)) {
    const found = await look();
    if (found) return found;
  }
  throw new Error(`not within a minute: ${what}`);
}

export function launch() {
  mkdirSync(pictures, { recursive: true });
  const loopbackOnly = "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE 127.0.0.1";
  return chromium.launch({ executablePath: process.env.CHROMIUM, args: ["--no-sandbox", "--disable-background-networking", loopbackOnly] });
}

/**
 * Opens a signed-in page in a new context. A script error or CSP violation on it fails the test.
 *
 * Automatic refresh replaces elements while a test measures them, so it runs only with `live`.
 */
export async function signIn(browser, link, { live = false, ...options } = {}) {
  const baseURL = new URL(link).origin;
  const context = await browser.newContext({ baseURL, timezoneId: "Europe/Vienna", ...options });
  if (!live) await context.addInitScript(() => { window.setInterval = () => 0; });
  const page = await context.newPage();
  page.on("console", (message) => {
    if (message.type() === "error" && !message.text().includes("status of 4")) throw new Error(message.text());
  });
  page.on("pageerror", (error) => { throw error; });
  await page.goto(link);
  assert.equal(page.url(), `${baseURL}/console`);
  return page;
}

/**
 * Checks that the current page fits a phone, a tablet and two desktops. axe checks the phone in dark mode and the desktop
 * in light mode. A failed page is saved as a screenshot, and so is every page if `SCREENSHOTS` is set.
 *
 * @param {import("playwright-core").Page} page
 * @param {string} name
 */
export async function checkBothWidths(page, name) {
  await page.evaluate(axe);
  for (const [width, colorScheme] of [[390, "dark"], [820], [1280], [1440, "light"]]) {
    await page.setViewportSize({ width, height: 900 });
    if (colorScheme) await page.emulateMedia({ colorScheme, reducedMotion: "reduce" });
    const problems = await page.evaluate(async (audit) => {
      const excess = document.documentElement.scrollWidth - innerWidth;
      const { violations } = audit ? await axe.run({ resultTypes: ["violations"] }) : { violations: [] };
      const found = violations.map((one) => `${one.id}: ${one.nodes.slice(0, 3).map((node) => node.html)}`);
      for (const link of document.querySelectorAll("td.actions a, td .links a")) {
        if (link.getBoundingClientRect().right > link.closest("td").getBoundingClientRect().right + 1) found.push(`clipped: ${link.textContent}`);
      }
      return excess > 0 ? [`${excess} px too wide`, ...found] : found;
    }, Boolean(colorScheme));
    if (problems.length || process.env.SCREENSHOTS) await page.screenshot({ path: `${pictures}${name}-${width}.png`, fullPage: true });
    assert.deepEqual(problems, [], `${name} at ${width} px: ${problems}`);
  }
}

/**
 * Opens a page through the navigation.
 *
 * @param {import("playwright-core").Page} page
 * @param {string} section
 * @param {string} [tab]
 */
export async function navigate(page, section, tab) {
  await page.getByRole("navigation", { name: "Console" }).getByRole("link", { name: section }).click();
  if (tab) await page.getByRole("navigation", { name: `${section} pages` }).getByRole("link", { name: tab }).click();
}

/** Fills in an action's ticket and reason, and submits it. */
export async function submit(page, button, reference = "INC-9", reason = "it is a test") {
  await page.getByLabel("Incident or change").fill(reference);
  await page.getByLabel("Reason").fill(reason);
  await page.getByRole("button", { name: button }).click();
}
