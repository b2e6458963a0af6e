/** Installs the client outside the checkout, without any framework. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { cpSync, existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join, relative } from "node:path";
import { test } from "node:test";
import { CLIENT, CONTRACTS, ROOT, temporaryDirectory } from "./database.js";

const PROGRAM = `
  import { Inbox, Outbox } from "countersign";
  import { RecordingOutbox } from "countersign/testing";
  declare const console: { log(...values: unknown[]): void };
  const outbox = new RecordingOutbox(${JSON.stringify(CONTRACTS)});
  await outbox.append(null, "shop.order.placed", "a", 1, { total: 42 }, { version: 2 });
  console.log(outbox instanceof Outbox, Inbox.name, JSON.stringify(outbox.events[0].payload));`;

/** Jest's default loader cannot require an ES module. */
const COMMONJS = PROGRAM.replace("await outbox", "void outbox").replace("});\n  console", "}).then(() => console").replace(/;$/, ");");

function run(cwd: string, program: string, ...args: string[]): string {
  const env = { ...process.env, npm_config_prefer_offline: "true", npm_config_audit: "false", npm_config_fund: "false" };
  return execFileSync(program, args, { cwd, env, encoding: "utf8", stdio: "pipe" }).trim();
}

function installAndUse(directory: string, source: string, withPg = true): void {
  const project = join(directory, "project");
  mkdirSync(project);
  writeFileSync(join(project, "package.json"), '{"type":"module"}');
  writeFileSync(join(project, "main.ts"), PROGRAM);
  writeFileSync(join(project, "common.cts"), COMMONJS);
  run(project, "npm", "install", source);
  assert.equal(existsSync(join(project, "node_modules/pg")), withPg);
  run(project, join(CLIENT, "node_modules/.bin/tsc"), "main.ts", "common.cts", "--strict", "--lib", "es2022", "--module", "node16");
  run(project, "npm", "prune", "--omit", "optional", "--offline");
  assert.ok(!existsSync(join(project, "node_modules/pg")));
  assert.equal(run(project, process.execPath, "main.js"), 'true Inbox {"total":42}');
  assert.equal(run(project, process.execPath, "--no-experimental-require-module", "common.cjs"), 'true Inbox {"total":42}');
}

test("installs from a packed tarball, which can leave pg out", (t) => {
  const directory = temporaryDirectory(t);
  const source = join(directory, "source");
  // Packing rebuilds dist, which the other tests are reading.
  for (const file of ["package.json", "tsconfig.json", "tsconfig.build.json", "src"]) {
    cpSync(join(CLIENT, file), join(source, file), { recursive: true });
  }
  run(source, "ln", "-s", join(CLIENT, "node_modules"));
  run(source, "npm", "pkg", "delete", "optionalDependencies");
  installAndUse(directory, join(source, run(source, "npm", "pack", "--silent")), false);
});

test("installs from a git URL", (t) => {
  const directory = temporaryDirectory(t);
  const source = join(directory, "repository");
  // A repository of the working files, so that uncommitted changes are tested too.
  const paths = ["package.json", ".gitignore", "shared-contract/clients/.gitignore", relative(ROOT, CLIENT)];
  for (const file of run(ROOT, "git", "ls-files", "--cached", "--others", "--exclude-standard", ...paths).split("\n")) {
    cpSync(join(ROOT, file), join(source, file));
  }
  run(source, "git", "init");
  run(source, "git", "add", ".");
  run(source, "git", "-c", "user.name=test", "-c", "user.email=test@example.org", "commit", "--no-gpg-sign", "-m", "Add the client");
  installAndUse(directory, `git+file://${source}`);
});

test("the root package.json describes the same package", () => {
  const [root, client] = [ROOT, CLIENT].map((directory) => {
    const text = readFileSync(join(directory, "package.json"), "utf8").replaceAll("./target/npm/", "./dist/");
    return JSON.parse(text) as Record<string, object>;
  });
  for (const key of ["name", "version", "type", "main", "types", "typesVersions", "exports", "engines", "dependencies", "optionalDependencies"]) {
    assert.deepEqual(root![key], client![key], key);
  }
  assert.deepEqual({ ...client!["devDependencies"], ...root!["devDependencies"] }, client!["devDependencies"]);
});
