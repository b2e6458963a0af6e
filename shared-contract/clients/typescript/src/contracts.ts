/** Finds an application's contract files, and compares them with the published contracts. */

import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { recognizeAcrossCopies } from "./copies.js";
import { runGuarded } from "./guard.js";
import { AlreadyInTransaction } from "./handler-errors.js";
import { evaluate, type Handle, transactionOf } from "./transactions.js";

export const SCHEMA = ".schema.json";
const MAX_DEPTH = 6;

/** The database would reject appends. Each of the `findings` names a contract version, the cause and the fix. */
export class ContractMismatch extends Error {
  static { recognizeAcrossCopies(this, "ContractMismatch"); }

  override readonly name = "ContractMismatch";

  constructor(readonly findings: readonly string[]) {
    super(["the contracts do not match the database:", ...findings].join("\n"));
  }
}

/** The contracts directory does not exist. It has the `code`, `path` and other members of the file system's error. */
export class ContractsNotFound extends Error {
  static { recognizeAcrossCopies(this, "ContractsNotFound"); }

  override readonly name = "ContractsNotFound";
  readonly code = "ENOENT";

  constructor(directory: string, cause: unknown) {
    super(`ENOENT: no such file or directory: the contracts directory ${directory} is missing (the working directory is ${process.cwd()}).`
      + " A bundler does not include it, so copy it into your build; in Next.js, list it in outputFileTracingIncludes", { cause });
    Object.assign(this, cause);
  }
}

/** `root`, or if it has no contracts, the one directory below it that has. */
export function contractsDirectory(root: string): string {
  const found = search(root, MAX_DEPTH).sort();
  if (found.length > 1) {
    throw new Error(`several directories have contracts; pass one of them: ${found.join(", ")}`);
  }
  return found[0] ?? root;
}

/** The texts of a contracts directory's schemas, by names such as `shop.order.placed.v1`. */
export function schemaTexts(directory: string): [name: string, text: string][] {
  const files = contractFiles(directory).filter((file) => file.endsWith(SCHEMA));
  return files.map((file) => [file.slice(0, -SCHEMA.length), contractText(join(directory, file))]);
}

/** The names of a contracts directory's files. */
export function contractFiles(directory: string): string[] {
  try {
    return readdirSync(directory);
  } catch (error) {
    throw (error as { code?: string }).code === "ENOENT" ? new ContractsNotFound(directory, error) : error;
  }
}

/** The text of a contract's file, without a byte order mark. */
export function contractText(file: string): string {
  const bytes = readFileSync(file);
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(bytes);
  } catch (error) {
    throw new Error(`${file}: not valid UTF-8; save the file as UTF-8`, { cause: error });
  }
}

function search(directory: string, depth: number): string[] {
  let names: string[];
  try {
    names = readdirSync(directory);
  } catch {
    return []; // a file, or an unreadable directory
  }

  if (names.some((name) => /\.v\d+\.schema\.json$/.test(name))) {
    return [directory];
  }

  return names.filter((name) => depth > 0 && !name.startsWith(".") && name !== "node_modules")
    .flatMap((name) => search(join(directory, name), depth - 1));
}

/** Throws `ContractMismatch`. */
export async function checkPublished(database: object, hashes: Record<string, string>): Promise<void> {
  if (Object.keys(hashes).length === 0) {
    throw new ContractMismatch(["the outbox has no contracts, so every append would fail; check that your build includes the contracts directory"]);
  }

  const findings = await readValue(database, "countersign.check_contracts($1::text::json)", [JSON.stringify(hashes)]);
  if (findings) {
    throw new ContractMismatch(findings.split("\n"));
  }
}

/** Returns an SQL expression's value as text. It begins a transaction unless `database` is one. */
export async function readValue(database: object, expression: string, values: unknown[]): Promise<string> {
  let value = "";
  const read = async (tx: Handle): Promise<boolean> => {
    value = await evaluate(transactionOf(tx), expression, values);
    return false; // nothing was written
  };

  try {
    await runGuarded(database, read);
  } catch (error) {
    if (!(error instanceof AlreadyInTransaction)) {
      throw error;
    }
    await read(database as Handle);
  }
  return value;
}
