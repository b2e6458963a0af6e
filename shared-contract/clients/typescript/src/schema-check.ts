/**
 * Finds the ways in which an event type's schema would fail to read its events, or read wrong values without an error.
 *
 * It works on the schema's own description of its input (https://standardschema.dev/json-schema), if it has one.
 */

import { isDeepStrictEqual } from "node:util";
import type { StandardSchema } from "./event-type.js";
import { Outline, resolve, type Subschema } from "./outline.js";
import { NOT_JSON_INPUT } from "./payload-reader.js";

const UNREADABLE = "x-unreadable";
const CONVERTED = "x-converted";

interface Describable {
  vendor?: string;
  jsonSchema?: { input(options: { target: string; libraryOptions?: object }): Subschema };
}

interface ZodSchema {
  _zod: { def: { type: string; coerce?: boolean; in?: ZodSchema } };
}

/** Marks what zod's JSON Schema cannot say: a type that JSON lacks, and code that gets the JSON first. */
const ZOD_OPTIONS = {
  unrepresentable: "any",
  override({ zodSchema: { _zod: { def } }, jsonSchema }: { zodSchema: ZodSchema; jsonSchema: Subschema }): void {
    if (["date", "map", "set"].includes(def.type) && !def.coerce) {
      jsonSchema[UNREADABLE] = true;
    } else if (def.in?._zod.def.type === "transform") {
      jsonSchema[CONVERTED] = true;
    }
  },
};

/** `contract` is the contract's JSON Schema, if that is known. */
export function schemaFindings(schema: StandardSchema, contract: unknown): string[] {
  const { vendor, jsonSchema } = schema["~standard"] as Describable;
  try {
    const input = jsonSchema?.input({ target: "draft-2020-12", libraryOptions: vendor === "zod" ? ZOD_OPTIONS : undefined });
    return input ? [...new Set(new Check(input).visit(input, new Outline(contract, "possible"), "payload"))] : [];
  } catch {
    return []; // many valid schemas have no JSON Schema
  }
}

class Check {
  readonly #visited = new Map<Subschema, Outline[]>();

  constructor(private readonly root: Subschema) {}

  * visit(reference: Subschema | boolean | undefined, contract: Outline, path: string): Generator<string> {
    const schema = typeof reference === "object" ? this.#resolved(reference) : undefined;
    const visits = (schema && this.#visited.get(schema)) ?? [];
    if (!schema || schema[CONVERTED] || visits.some((outline) => outline.equals(contract))) {
      return;
    }
    this.#visited.set(schema, [...visits, contract]);

    const alternatives = [...schema.anyOf ?? [], ...schema.oneOf ?? []].map((alternative) => this.#resolved(alternative));
    const readable = alternatives.filter((alternative) => !alternative[UNREADABLE]);
    if (schema[UNREADABLE] || (readable.length < alternatives.length && readable.every(({ type }) => type === "null"))) {
      yield `${path} cannot be read: ${NOT_JSON_INPUT}`;
    }
    if (schema.anyOf && readable.some((first, index) => readable.slice(index + 1).some((second) => this.#shadows(first, second)))) {
      yield `${path} is a union in which an earlier object also matches a later one's events; give each a member with its own literal`;
    }

    for (const part of [...readable, ...schema.allOf ?? []]) {
      yield* this.visit(part, contract, path);
    }
    yield* this.#members(schema, contract, path);
  }

  * #members(schema: Subschema, contract: Outline, path: string): Generator<string> {
    const listed = contract.listed();
    for (const [name, member] of Object.entries(schema.properties ?? {})) {
      if (listed && !listed.includes(name)) {
        yield `${path}/${name} is not in the contract, which lists only ${listed.toSorted().join(", ")}; correct the name, or remove the member`;
      }
      yield* this.visit(member, contract.member(name), `${path}/${name}`);
    }

    yield* this.visit(schema.additionalProperties, contract.member(), `${path}/*`);
    for (const element of [schema.items, ...schema.prefixItems ?? []]) {
      yield* this.visit(element, contract.element(), `${path}/*`);
    }
  }

  /** A union takes its first alternative that fits, and an object drops the members that it does not know. */
  #shadows(first: Subschema, second: Subschema): boolean {
    const { properties: earlier, required = [] } = first;
    const later = second.properties;
    if (!earlier || !later || first[CONVERTED] || second[CONVERTED]) {
      return false;
    }

    const dropsOthers = first.additionalProperties === undefined;
    return (dropsOthers || Object.keys(later).every((name) => name in earlier))
      && Object.entries(earlier).every(([name, member]) => (later[name] ? accepts(member, later[name]) : !required.includes(name)));
  }

  #resolved(schema: Subschema): Subschema {
    const target = schema.$ref && !schema[CONVERTED] ? resolve(this.root, schema.$ref) : undefined;
    return target ? this.#resolved(target) : schema;
  }
}

/** Whether the first schema is sure to accept the second one's values. */
function accepts(first: Subschema, second: Subschema): boolean {
  return Object.entries(first).every(([keyword, value]) => ["default", "description"].includes(keyword) || isDeepStrictEqual(value, second[keyword]));
}
