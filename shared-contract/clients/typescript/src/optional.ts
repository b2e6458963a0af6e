/** Loads a package that the application may have. */

const imports = new Map<string, Promise<unknown>>();

/** Resolves to nothing if the package is not installed. A bundled copy is not found. */
export function importOptional<Module>(name: string): Promise<Module | undefined> {
  if (!imports.has(name)) {
    imports.set(name, import(/* webpackIgnore: true */ /* @vite-ignore */ name).catch(() => undefined));
  }
  return imports.get(name) as Promise<Module | undefined>;
}
