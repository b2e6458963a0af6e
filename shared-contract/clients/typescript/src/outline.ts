/** Tells which members a JSON Schema lists at each place of a payload. */

/** The keywords that this client reads. A subschema may also be a boolean, which has none. */
export interface Subschema {
  [keyword: string]: unknown;
  type?: string | string[];
  properties?: Record<string, Subschema>;
  required?: string[];
  patternProperties?: Record<string, Subschema>;
  additionalProperties?: Subschema | boolean;
  items?: Subschema;
  prefixItems?: Subschema[];
  allOf?: Subschema[];
  anyOf?: Subschema[];
  oneOf?: Subschema[];
  dependentSchemas?: Record<string, Subschema>;
  $ref?: string;
}

/** The target of a reference such as `#/$defs/Line`. */
export function resolve(root: unknown, reference: string): Subschema | undefined {
  const [start, ...steps] = decodeURIComponent(reference).split("/").map((step) => step.replaceAll("~1", "/").replaceAll("~0", "~"));
  return steps.reduce((target, step) => target?.[step] as Subschema | undefined, start === "#" ? root as Subschema | undefined : undefined);
}

/** The subschemas of one place. Without any, nothing is known about it. */
export class Outline {
  readonly #schemas = new Set<Subschema>();
  /** Some payloads may have members that no subschema lists. */
  #isOpen = false;

  /** With `"certain"`, it has only the subschemas that apply to every object at the place. */
  constructor(private readonly root: unknown, private readonly mode: "certain" | "possible", schemas: unknown[] = [root]) {
    schemas.forEach((schema) => this.#add(schema as Subschema));
  }

  /** Whether the two describe the same place. */
  equals(other: Outline): boolean {
    return this.#schemas.symmetricDifference(other.#schemas).size === 0;
  }

  /** The members that have a subschema of their own. */
  declared(): string[] {
    return [...new Set(this.#collect(({ properties }) => Object.keys(properties ?? {})))];
  }

  /** The listed members, or nothing if the schema lists none or expressly allows others. */
  listed(): string[] | undefined {
    const others = this.#collect((schema) => [schema.additionalProperties, schema["unevaluatedProperties"], schema.patternProperties]);
    const isOpen = this.#isOpen || this.declared().length === 0 || others.some(Boolean);
    return isOpen ? undefined : [...new Set([...this.declared(), ...this.#collect(({ required }) => required ?? [])])];
  }

  /** Whether `{}` is the only valid object. */
  isEmpty(): boolean {
    return [...this.#schemas].some(({ additionalProperties, properties, patternProperties, maxProperties }) =>
      maxProperties === 0 || (additionalProperties === false && Object.keys({ ...properties, ...patternProperties }).length === 0));
  }

  /** The place of a member. Without a name, that of a map's values. */
  member(name?: string): Outline {
    return this.#below(({ properties = {}, patternProperties, additionalProperties }) => {
      if (name === undefined) {
        return [additionalProperties, ...Object.values({ ...properties, ...patternProperties })];
      }
      return [Object.hasOwn(properties, name) ? properties[name] : patternProperties ? undefined : additionalProperties];
    });
  }

  /** The place of an array's element. Without an index, that of all its elements. */
  element(index?: number): Outline {
    return this.#below(({ items, prefixItems = [] }) => (index === undefined ? [items, ...prefixItems] : [prefixItems[index] ?? items]));
  }

  #below(select: (schema: Subschema) => unknown[]): Outline {
    return new Outline(this.root, this.mode, this.#isOpen ? [] : this.#collect(select));
  }

  #collect<Value>(select: (schema: Subschema) => Value[]): Value[] {
    return [...this.#schemas].flatMap(select);
  }

  #add(schema: Subschema | undefined): void {
    if (typeof schema !== "object" || schema === null || this.#schemas.has(schema)) {
      return;
    }
    this.#schemas.add(schema);

    const target = schema.$ref === undefined ? undefined : resolve(this.root, schema.$ref);
    const alternatives = [...schema.anyOf ?? [], ...schema.oneOf ?? []].filter(({ type }) => type !== "null");
    const parts = [target, ...schema.allOf ?? []];
    if (this.mode === "possible") {
      this.#isOpen ||= "$dynamicRef" in schema || ("$ref" in schema && !target) || (!schema.properties && alternatives.some(isFree));
      parts.push(...alternatives, ...["if", "then", "else"].map((key) => schema[key] as Subschema), ...Object.values(schema.dependentSchemas ?? {}));
    } else if (alternatives.length === 1) {
      parts.push(...alternatives);
    }
    parts.forEach((part) => this.#add(part));
  }
}

/** Whether an alternative accepts any object. */
function isFree(schema: Subschema): boolean {
  return ["true", "{}", '{"type":"object"}'].includes(JSON.stringify(schema));
}
