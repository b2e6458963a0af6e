/** Payloads that are expensive to validate, from the table that all clients share. */

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { Refused } from "../src/countersign.js";
import { RecordingOutbox } from "../src/testing.js";
import { ROOT, temporaryDirectory } from "./database.js";

interface Table {
  schemas: Record<string, object>;
  cases: { name: string; schema: string; value: [string, number][]; valid: boolean; too_complex_in?: string[] }[];
}

const TABLE = JSON.parse(readFileSync(join(ROOT, "shared-contract/golden/bounds.json"), "utf8")) as Table;

async function findingsOf(t: TestContext, schema: string, value: string): Promise<readonly string[]> {
  const directory = temporaryDirectory(t);
  writeFileSync(join(directory, "test.v1.schema.json"), JSON.stringify(TABLE.schemas[schema]));
  try {
    await new RecordingOutbox(directory).append(null, "test", "1", null, `{"value":${value}}`);
    return [];
  } catch (error) {
    assert.ok(error instanceof Refused, String(error));
    return error.findings;
  }
}

for (const { name, schema, value, valid, too_complex_in = [] } of TABLE.cases) {
  test(`validation is bounded: ${name}`, async (t) => {
    const parts = value.flatMap(([text, count]) => Array.from({ length: count }, (_, n) => text.replace("#", `${n}`)));
    const findings = await findingsOf(t, schema, parts.join(""));
    assert.equal(findings.length === 0, valid, findings.join());
    assert.ok(findings.length <= 20);
    for (const finding of findings) {
      assert.match(finding, /^payload\/value/);
      assert.equal(finding.includes("too complex"), too_complex_in.includes("typescript"), finding);
    }
  });
}

test("nesting that overflows the stack is rejected", async (t) => {
  const findings = await findingsOf(t, "allOf", `${'{"next":'.repeat(50_000)}{}${"}".repeat(50_000)}`);
  assert.match(findings.join(), /too complex to validate within the limit of the call stack/);
});
