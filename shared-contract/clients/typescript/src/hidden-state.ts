/** Finds the data of a class's instance that `JSON.stringify` omits. */

/** Whether the instance has a value for `name` that is not among its own enumerable properties, as a getter's is not. */
export function hidesMember(instance: object, name: string): boolean {
  if (name === "__proto__" || Object.prototype.propertyIsEnumerable.call(instance, name)) {
    return false;
  }

  const value = attempt(() => Reflect.get(instance, name))?.value;
  return value !== undefined && value !== null && typeof value !== "function";
}

/** The prototypes of the instance's class and of its base classes. A plain object has none. */
export function classesOf(instance: object): object[] {
  const prototype = Reflect.getPrototypeOf(instance);
  return prototype && Reflect.getPrototypeOf(prototype) ? [prototype, ...classesOf(prototype)] : [];
}

/** Whether one of the instance's classes keeps private state in it. */
export function hasPrivateState(instance: object, prototype: object): boolean {
  const source = Object.hasOwn(prototype, "constructor") ? String(prototype.constructor) : "";
  const fields = Array.from(source.matchAll(/(?<![.\w$]|static\s+)#[\w$]+(?=\s*[=;}]|\n)/g), ([field]) => field);
  if (fields.some((field) => source.includes(`this.${field}`))) {
    return true;
  }

  // A compiler can turn private fields into WeakMaps. Their getters then fail for an object that no constructor has seen.
  const blank = Object.create(prototype) as object;
  return Object.entries(Object.getOwnPropertyDescriptors(prototype)).some(([name, member]) =>
    "get" in member && !attempt(() => Reflect.get(blank, name)) && attempt(() => Reflect.get(instance, name)));
}

function attempt(read: () => unknown): { value: unknown } | undefined {
  try {
    return { value: read() };
  } catch {
    return undefined;
  }
}
