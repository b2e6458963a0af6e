/** Lets the copies of this package in one process agree. Next.js, for one, bundles a copy for each of its layers. */

/** Makes `instanceof type` true for every copy's instances. `name` is given because a minifier renames classes. */
export function recognizeAcrossCopies(type: { prototype: Error }, name: string): void {
  const brand = Symbol.for(`countersign.${name}`);
  Object.defineProperty(type.prototype, brand, { value: true });

  Object.defineProperty(type, Symbol.hasInstance, {
    value(this: unknown, value: unknown): boolean {
      // An application's subclass inherits this method.
      return this === type ? brand in Object(value) : Function.prototype[Symbol.hasInstance].call(this, value);
    },
  });
}

/** Returns the same value to every copy. */
export function shared<Value>(name: string, create: () => Value): Value {
  const globals = globalThis as Record<symbol, Value | undefined>;
  return (globals[Symbol.for(`countersign.${name}`)] ??= create());
}

/** Returns the same set to every copy. */
export function sharedSet(name: string): WeakSet<object> {
  return shared(name, () => new WeakSet());
}
