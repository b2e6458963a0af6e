// Single sign-on to two `serve` processes behind a load balancer. app-bootstrap/tests/production/sso.rs prepares the
// production profile in `DEPLOYMENT`.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { checkBothWidths, eventually, launch, submit } from "./browser.mjs";
import { listen, pass, signed, ssoProxy, startProvider } from "./provider.mjs";

const guide = readFileSync(new URL("../../../../docs/guides/single-sign-on.md", import.meta.url), "utf8");
const folder = process.env.DEPLOYMENT;
const secret = "s3cr3t with: reserved+characters";
const [profile, secretFile, cas] = ["countersign.toml", "sso-secret", "system-cas"].map((name) => join(folder, name));
const env = { PATH: `${folder}/bin:/usr/bin:/bin`, HOME: folder, USER: "tester", SSL_CERT_FILE: cas, CURL_CA_BUNDLE: cas };
let browser, issuer, consoleUrl, proxyUrl, balancerPort;
/** @type {{ child: import("node:child_process").ChildProcess, ended: Promise<unknown[]>, output: string, port?: number }[]} */
let relays = [];
let requests = 0;

/** Starts a shell command in the deployment. Its output accumulates in `output`. */
function shell(/** @type {string} */ command, variables = {}) {
  const child = spawn("/bin/sh", ["-ec", command], { cwd: folder, env: { ...env, ...variables } });
  const running = { child, ended: once(child, "close"), output: "" };
  for (const stream of [child.stdout, child.stderr]) stream.on("data", (data) => { running.output += data; });
  return running;
}

async function preflight() {
  const running = shell("countersign preflight");
  const [code] = await running.ended;
  return { code, output: running.output };
}

async function stop() {
  for (const relay of relays) relay.child.kill("SIGKILL");
  await Promise.all(relays.map((relay) => relay.ended));
  for (const relay of relays) assert.doesNotMatch(relay.output, /s3cr3t|eyJhbGci/);
}

async function restart() {
  await stop();
  relays = [0, 1].map(() => shell("exec countersign serve"));
  for (const relay of relays) {
    relay.port = await eventually("the console listens", () => {
      assert.equal(relay.child.exitCode, null, relay.output);
      return Number(/console listening.*?127\.0\.0\.1:(\d+)/.exec(relay.output)?.[1]);
    });
  }
}

const logged = (/** @type {RegExp} */ line) => eventually(`the log has ${line}`, () => relays.some((relay) => line.test(relay.output)));

/** Opens a URL in a browser without cookies. */
async function open(/** @type {string} */ url, options = {}) {
  const context = await browser.newContext({ ignoreHTTPSErrors: true, ...options });
  context.setDefaultTimeout(90_000);
  const page = await context.newPage();
  await page.goto(url);
  return page;
}

const begin = (page) => page.getByRole("link", { name: "Continue with single sign-on" }).click();

/** Awaits `wait`. If it fails, the error has the page's text and the relays' logs. */
async function explained(page, /** @type {Promise<unknown>} */ wait) {
  await wait.catch(async (cause) => {
    const logs = relays.map((relay) => relay.output).join("\n");
    throw new Error(`${cause.message}\n${await page.locator("body").innerText()}\n${logs}`, { cause });
  });
}

const signedIn = (page, /** @type {string} */ name) => explained(page, page.locator(".who").getByText(name).waitFor());

async function logIn(page, /** @type {string} */ user) {
  await page.getByLabel("User").fill(user);
  await page.getByRole("button", { name: "Log in" }).click();
}

before(async () => {
  // One process begins each sign-in and the other finishes it. Other requests alternate.
  const balancer = await listen((request, response) => {
    const index = { "/console/sso": 0, "/console/callback": 1 }[request.url.split("?")[0]] ?? requests++ % 2;
    pass(request, response, relays[index].port);
  });
  const proxy = await listen();
  balancerPort = balancer.address().port;
  // The provider is `localhost`, so these two are on another site.
  [consoleUrl, proxyUrl] = [balancer, proxy].map((server) => `https://127.0.0.1:${server.address().port}`);
  issuer = await startProvider({ consoleUrl, proxyUrl, secret });
  proxy.on("request", ssoProxy({ issuer, proxyUrl, port: () => relays[requests++ % 2].port }));
  mkdirSync(join(folder, "bin"));
  symlinkSync(process.env.COUNTERSIGN_TEST_DEPLOYABLE, join(folder, "bin/countersign"));
  writeFileSync(secretFile, secret);
  const example = /```toml\n(.*?)```/s.exec(guide)[1]
    .replace(':8085"', ':0"\ntoken-header = "Authorization"')
    .replaceAll("https://login.example.com", issuer)
    .replace("https://countersign.example.com", consoleUrl)
    .replace("/etc/countersign/operator.url", join(folder, "operator"))
    .replace("/etc/countersign/sso-secret", secretFile);
  writeFileSync(profile, readFileSync(profile, "utf8").replace(/^operators\..*\n/gm, "") + example);
  [browser] = await Promise.all([launch(), restart()]);
});

after(async () => {
  await browser?.close();
  await stop();
});

test("preflight loads the keys and the provider's metadata", async () => {
  const good = readFileSync(profile, "utf8");
  const passed = await preflight();
  assert.equal(passed.code, 0, passed.output);
  assert.match(passed.output, /^ {2}operators\.keys: ok, .*\n {2}operators\.sso: ok, /m);
  writeFileSync(profile, good.replace(`${issuer}/jwks`, "missing.json").replace(`"${issuer}"`, `"${issuer}/"`));
  const failed = await preflight();
  writeFileSync(profile, good);
  assert.equal(failed.code, 7, failed.output);
  assert.match(failed.output, /^! operators\.keys: .*missing\.json.*\n! operators\.sso: .*set operators\.issuer/m);
});

test("a sign-in with a long token spans two processes and two restarts, and its actions are audited", async () => {
  const wanted = `${consoleUrl}/console/outbox/fence?kind=DESTINATION&name=shop-events`;
  const page = await open(wanted);
  await checkBothWidths(page, "sso-sign-in");
  await begin(page);
  await restart();
  await logIn(page, "CN=Ada Lovelace");
  await signedIn(page, "CN=Ada%20Lovelace");
  assert.equal(page.url(), wanted);
  const session = async () => (await page.context().cookies()).filter((cookie) => cookie.name.startsWith("countersign"));
  const cookies = await session();
  assert.ok(cookies.length > 3 && cookies.every((one) => one.httpOnly && one.secure && one.sameSite === "Strict"));

  await restart();
  await submit(page, "Pause outbox publishing");
  await explained(page, page.locator(".confirmation").waitFor());
  await page.goto(`${consoleUrl}/console/audit?reference=INC-9`);
  await page.locator("tbody").getByText("CN=Ada%20Lovelace").waitFor();
  const otherTab = await page.context().newPage();
  await otherTab.goto(`${consoleUrl}/console/outbox/freeze`);
  await page.getByRole("button", { name: "Sign out" }).click();
  for (const tab of [page, otherTab]) await tab.getByRole("heading", { name: "Sign in" }).waitFor();
  assert.deepEqual(await session(), []);

  // A new process has only the database to tell it that the session has ended.
  await restart();
  await page.context().addCookies(cookies);
  assert.equal((await page.goto(wanted)).status(), 401);
  await page.getByText("because you signed out").waitFor();
  await page.context().close();
});

test("an expired session is renewed without a click or a script", async () => {
  const page = await open(`${consoleUrl}/console`, { javaScriptEnabled: false });
  await begin(page);
  await logIn(page, "bob");
  await signedIn(page, "bob");
  const value = signed({ iss: issuer, aud: "countersign-console", sub: "bob", groups: ["on-call"], exp: 1_000_000 });
  const cookie = (await page.context().cookies()).find((one) => one.name === "countersign");
  await page.context().addCookies([{ ...cookie, value }]);
  await page.getByRole("searchbox").fill("order-404");
  await page.keyboard.press("Enter");
  await page.getByText("Nothing has the id order-404").waitFor();
  await logged(/reason\W+expired/);
  await page.context().close();
});

test("a refused user, a wrong client secret and a missing role each get a message and a log line", async () => {
  const page = await open(`${consoleUrl}/console`);
  await begin(page);
  await logIn(page, "nobody");
  await page.getByText("refused the sign-in").waitFor();
  await logged(/sso_failed.*access_denied. unknown user/);

  writeFileSync(secretFile, "s3cr3t that was revoked");
  await begin(page);
  await logIn(page, "eve");
  await page.getByText("refused the sign-in").waitFor();
  // The secret is read at each sign-in, so correcting it needs no restart.
  writeFileSync(secretFile, secret);
  await begin(page);
  await page.getByText("none of the roles").waitFor();
  await checkBothWidths(page, "sso-refused");
  await logged(/missing_roles.*marketing.*on-call/);
  await page.context().close();
});

test("a callback works only once, and only in the browser that began the sign-in", async () => {
  const page = await open(`${consoleUrl}/console`);
  await begin(page);
  const callback = page.waitForRequest("**/console/callback?*");
  await logIn(page, "bob");
  await signedIn(page, "bob");
  const url = (await callback).url();
  await page.goto(url);
  for (const late of [page, await open(url)]) {
    await late.getByText("began in another browser").waitFor();
    await late.context().close();
  }
  await logged(/sso_stale/);
});

test("an SSO proxy's token signs the operator in, but not another site's requests", async () => {
  const page = await open(`${proxyUrl}/console/outbox/fence?kind=EVERYTHING`);
  await logIn(page, "bob");
  await signedIn(page, "bob");
  assert.equal(await page.getByRole("button", { name: "Sign out" }).count(), 0);
  await submit(page, "Pause outbox publishing", "INC-10");
  await explained(page, page.locator(".confirmation").waitFor());
  await page.goto(`${proxyUrl}/console/audit?reference=INC-10`);
  await page.locator("tbody").getByText("bob").waitFor();
  const api = async (headers) => (await page.request.get(`${proxyUrl}/internal/operations/messaging/standing`, { headers })).status();
  assert.deepEqual([await api({}), await api({ origin: issuer })], [200, 401]);
  await logged(/cross_origin/);
  await page.context().close();

  const refused = await open(`${proxyUrl}/console`);
  await logIn(refused, "eve");
  await refused.getByText("none of the roles").waitFor();
  await refused.context().close();
});

test("the log tells a forwarded token's wrong issuer from its wrong audience", async () => {
  const claims = { iss: issuer, aud: "countersign", sub: "bob", groups: ["on-call"], exp: 2 ** 32 };
  for (const [change, status] of [[{}, 200], [{ iss: "other-issuer" }, 403], [{ aud: "billing" }, 403]]) {
    const headers = { authorization: signed({ ...claims, ...change }) };
    assert.equal((await fetch(`https://localhost:${balancerPort}/console`, { headers })).status, status);
  }
  await logged(/wrong_issuer.*other-issuer/);
  await logged(/wrong_audience.*billing/);
});

test("the guide's commands get a token for the CLI", async (context) => {
  const cli = shell(/```sh\n([^]*?)```/.exec(guide)[1], { ISSUER: issuer, COUNTERSIGN_SERVER: `https://localhost:${balancerPort}` });
  context.after(() => cli.child.kill());
  const [, url, code] = await eventually("it prints a user code", () => /Open (\S+), enter (\S+),/.exec(cli.output));
  const page = await open(url);
  await page.locator("[name=user_code]").fill(code);
  await page.getByRole("button").click();
  await page.locator("form:has([name=confirm]) button").click();
  await logIn(page, "CN=Ada Lovelace");
  await page.getByText("Device approved").waitFor();
  await page.context().close();
  cli.child.stdin.end("\n");
  assert.deepEqual(await cli.ended, [0, null], cli.output);
  assert.match(cli.output, /epoch/i);
});
