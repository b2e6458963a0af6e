/** Reads the headers of a webhook request, which a worker's request also has. */

/** The request headers of Node.js, Express or Fastify, or the `Headers` of the Fetch API. */
export type HttpHeaders = Record<string, string | string[] | undefined> | { forEach(visit: (value: string, name: string) => void): void };

/** Each header's first value, by lower-case name. */
export function headersByName(headers: HttpHeaders): Map<string, string> {
  const named = new Map<string, string>();
  const add = (values: unknown, name: string): void => {
    const [value] = [values].flat();
    if (typeof value === "string") {
      named.set(name.toLowerCase(), value);
    }
  };

  if (typeof headers.forEach === "function") {
    headers.forEach(add);
  } else {
    Object.entries(headers).forEach(([name, values]) => add(values, name));
  }
  return named;
}

/** The members of an event that its request's headers supply. */
export function deliveryOf(headers: HttpHeaders): { attempt?: number; writtenAt?: Date; traceparent?: string; tracestate?: string } {
  const named = headersByName(headers);
  const positive = (name: string): number | undefined => Number(/^\d{1,15}$/.exec(named.get(name) ?? "")?.[0]) || undefined;
  const millis = positive("countersign-record-time");
  return {
    attempt: positive("countersign-attempt"), writtenAt: millis === undefined ? undefined : new Date(millis),
    traceparent: named.get("traceparent"), tracestate: named.get("tracestate"),
  };
}
