/**
 * The object that a handler gets in place of a pg client. It differs from the client only in its `query`.
 *
 * Applications wrap and remember their clients, so successive handlers get the same stand-in. A failed handler's is
 * never used again, because that handler may still be running.
 */

export type Method = (...values: unknown[]) => unknown;

export interface PgClient {
  query: Method;
}

const reusable = new WeakMap<PgClient, StandIn>();

export class StandIn {
  readonly proxy: PgClient;
  readonly #client: PgClient;
  readonly #methods = new WeakMap<Method, Method>();

  /** `send` takes the place of the client's `query`. */
  constructor(client: PgClient, public send: Method) {
    // An assigned `query` stays here. On the client, it would call itself through `send`.
    const query: Method = (...values) => this.send(...values);
    const own: Partial<PgClient> = { query };
    const ownerOf = (name: PropertyKey): object => (name === "query" ? own : client);

    this.#client = client;
    this.proxy = new Proxy(client, {
      get: (_, name) => (name === "query" ? own.query ?? query : this.#member(name)),
      set: (_, name, value) => Reflect.set(ownerOf(name), name, value),
      defineProperty: (_, name, descriptor) => Reflect.defineProperty(ownerOf(name), name, descriptor),
      deleteProperty: (_, name) => Reflect.deleteProperty(ownerOf(name), name),
      getOwnPropertyDescriptor: (_, name) => Reflect.getOwnPropertyDescriptor(ownerOf(name), name),
    });
  }

  /** Takes the client's released stand-in, or creates one. */
  static acquire(client: PgClient, send: Method): StandIn {
    const standIn = reusable.get(client) ?? new StandIn(client, send);
    reusable.delete(client);
    standIn.send = send;
    return standIn;
  }

  /** Lets the client's next handler have this stand-in. */
  release(): void {
    reusable.set(this.#client, this);
  }

  /** The methods of the client's class run on the client itself, because a proxy has no private fields. */
  #member(name: PropertyKey): unknown {
    const member: unknown = Reflect.get(this.#client, name);
    if (typeof member !== "function" || name === "constructor" || Object.hasOwn(this.#client, name)) {
      return member;
    }

    const method = member as Method;
    if (!this.#methods.has(method)) {
      this.#methods.set(method, (...values) => {
        const result = method.apply(this.#client, values);
        return result === this.#client ? this.proxy : result;
      });
    }
    return this.#methods.get(method);
  }
}
