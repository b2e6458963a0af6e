/** Binds a contract version to the application's own schema. */

/** The part of the Standard Schema interface (https://standardschema.dev) that the client uses. */
export interface StandardSchema<Input = unknown, Output = Input> {
  readonly "~standard": {
    readonly version: 1;
    readonly validate: (value: unknown) => Validation<Output> | Promise<Validation<Output>>;
    readonly types?: { readonly input: Input; readonly output: Output } | undefined;
  };
}

type Validation<Output> =
  | { readonly value: Output; readonly issues?: undefined }
  | { readonly issues: readonly { readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined }[] };

/**
 * A contract version and the Standard Schema of its payload, such as a zod or Valibot schema.
 *
 * Pass it to `Outbox.append` in place of the contract's name, and to `on`. An append takes the schema's input, which is
 * what consumers parse, and a handler gets its output.
 */
export class EventType<Input = unknown, Output = Input> {
  readonly version: number;

  constructor(readonly contract: string, readonly schema: StandardSchema<Input, Output>, options: { version?: number } = {}) {
    if (typeof contract !== "string" || typeof schema?.["~standard"]?.validate !== "function") {
      throw new TypeError("an event type takes a contract's name, then a Standard Schema such as z.object({ … })");
    }

    this.version = options.version ?? 1;
    if (typeof options !== "object" || !Number.isInteger(this.version) || this.version < 1) {
      throw new TypeError(`${contract}: the version of an event type must be a positive integer, as in { version: 2 }`);
    }
  }
}

/** The built-in `NoInfer`, which a project with a TypeScript before 5.4 lacks. */
export type NoInfer<T> = [T][T extends unknown ? 0 : never];

type NotJson = Date | ReadonlyMap<unknown, unknown> | ReadonlySet<unknown> | ArrayBufferView | symbol;

/** `Input`, with an explanation in place of each member that JSON cannot fill. A union needs only one alternative that it can. */
export type JsonInput<Input> =
  unknown extends Input ? unknown
  : [NonNullable<Input>] extends [never] ? Input
  : [NonNullable<Input>] extends [NotJson] ? "JSON has no such type: use z.iso.datetime(), z.coerce.date(), an array or a record"
  : JsonMembers<Input>;

type JsonMembers<Input> =
  Input extends NotJson | string | number | bigint | boolean | null | undefined | ((...values: never[]) => unknown) ? Input
  : Input extends readonly (infer Element)[] ? readonly JsonInput<Element>[]
  : { [Name in keyof Input]: JsonInput<Input[Name]> };

/** It avoids `instanceof`, which fails for the event type of another copy of this package. */
export function isEventType(value: unknown): value is EventType {
  return typeof value === "object" && value !== null && "contract" in value && "schema" in value;
}

export function contractName(contract: string | EventType): string {
  return isEventType(contract) ? contract.contract : contract;
}
