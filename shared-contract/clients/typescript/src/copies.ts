/** Lets the copies of this package in one process agree. Next.js, for one, bundles a copy for each of its layers. */

/** The errors, and the prototypes of errors, whose messages this library writes. Those never quote a payload. */
const ownErrors = sharedSet("ownErrors");

/**
 * Makes `instanceof type` true for every copy's instances. `name` is given because a minifier renames classes.
 * `hasOwnMessage` is false if the application writes the message.
 */
export function recognizeAcrossCopies(type: { prototype: Error }, name: string, { hasOwnMessage = true } = {}): void {
  if (hasOwnMessage) {
    ownErrors.add(type.prototype);
  }

  const brand = Symbol.for(`countersign.${name}`);
  Object.defineProperty(type.prototype, brand, { value: true });

  Object.defineProperty(type, Symbol.hasInstance, {
    value(this: unknown, value: unknown): boolean {
      // An application's subclass inherits this method.
      return this === type ? brand in Object(value) : Function.prototype[Symbol.hasInstance].call(this, value);
    },
  });
}

/** Marks an error of a built-in class whose message this library has written. */
export function own<Failure extends Error>(error: Failure): Failure {
  ownErrors.add(error);
  return error;
}

/** Whether the error's message may be logged. That is not so for an application's subclass. */
export function isOwn(error: unknown): error is Error & { hint?: string } {
  return typeof error === "object" && error !== null && (ownErrors.has(error) || ownErrors.has(Object.getPrototypeOf(error) as object));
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
