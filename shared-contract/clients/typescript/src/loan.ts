/**
 * Lets a worker count its connections, and close one that has stopped answering, so that its pool replaces it.
 *
 * Prisma, Kysely and postgres.js expose no connection, and most frameworks none before BEGIN is answered. So a loan
 * notes the socket to which its first statement is written. The wrapper of `write` changes nothing else.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import { Socket } from "node:net";
import { shared } from "./copies.js";
import type { Pace } from "./pace.js";

/** Starts a worker's statement that runs outside a transaction. */
export const LOAN_MARK = "/* countersign */";
/** A Query or Parse message. A pool may also send another caller's statement from a loan's asynchronous context. */
const FIRST_STATEMENT = /^(?:Q.{4}|P.{4}[^\0]*\0)(?:begin|start transaction|select \/\* countersign \*\/)/is;

type Observer = (socket: Socket, chunk: Buffer) => void;

/** One use of a pooled connection. */
export class Loan {
  #socket: Socket | undefined;
  #readBefore = 0;
  #hasEnded = false;

  constructor(private readonly pace: Pace) {}

  async run<Result>(work: () => Promise<Result>): Promise<Result> {
    try {
      return await shared("loans", observeWrites).run((socket, chunk) => this.#observe(socket, chunk), work);
    } finally {
      this.#hasEnded = true;
      this.pace.giveBack(this);
    }
  }

  /** Closes the connection if the work still has it, or if a framework gave up on its BEGIN. Returns whether it did. */
  discard(): boolean {
    const socket = this.#socket;
    if (!socket || socket.destroyed || (this.#hasEnded && socket.bytesRead > this.#readBefore)) {
      return false;
    }

    socket.destroy();
    this.pace.giveBack(this);
    return true;
  }

  #observe(socket: Socket, chunk: Buffer): void {
    if (!this.#socket && !this.#hasEnded && FIRST_STATEMENT.test(chunk.toString("latin1", 0, 100))) {
      this.#socket = socket;
      this.#readBefore = socket.bytesRead;
      this.pace.borrow(this, socket);
    }
  }
}

function observeWrites(): AsyncLocalStorage<Observer> {
  const observers = new AsyncLocalStorage<Observer>();
  const write = Reflect.get(Socket.prototype, "write") as (...values: unknown[]) => boolean;

  Socket.prototype.write = function (this: Socket, ...values: unknown[]): boolean {
    if (Buffer.isBuffer(values[0])) {
      observers.getStore()?.(this, values[0]);
    }
    return write.apply(this, values);
  };
  return observers;
}
