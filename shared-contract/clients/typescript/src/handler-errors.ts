/** The errors for a handler, or a caller, that misuses the inbox's transaction. */

import { recognizeAcrossCopies } from "./copies.js";

/** `Inbox.handle` was given a transaction, or a connection with an open one, which it left untouched. */
export class AlreadyInTransaction extends Error {
  static { recognizeAcrossCopies(this, "AlreadyInTransaction"); }

  override readonly name = "AlreadyInTransaction";

  constructor() {
    super("the connection is already in a transaction, so the inbox cannot commit the event: pass the pool or the framework's root object");
  }
}

/** The handler committed or rolled back. The event was not recorded, but later writes may have committed. */
export class TransactionEnded extends Error {
  static { recognizeAcrossCopies(this, "TransactionEnded"); }

  override readonly name = "TransactionEnded";

  constructor(options?: { cause?: unknown }) {
    super("the handler committed or rolled back its transaction, so the event was not recorded: leave both to the inbox, and use a savepoint"
      + " to undo part of the work. Writes after the transaction ended may have committed by themselves, and will repeat on a retry", options);
  }
}

/** A statement failed without the handler throwing its error. Nothing was committed. */
export class TransactionAborted extends Error {
  static { recognizeAcrossCopies(this, "TransactionAborted"); }

  override readonly name = "TransactionAborted";

  constructor(options?: { cause?: unknown }) {
    super("the handler continued after an error had aborted its transaction, so nothing was committed: await every statement and let its error"
      + " propagate, or run the statement that may fail in a savepoint", options);
  }
}

/** The handler wrote to the inbox's database through another connection of its framework. That write was rolled back. */
export class WriteOutsideTransaction extends Error {
  static { recognizeAcrossCopies(this, "WriteOutsideTransaction"); }

  override readonly name = "WriteOutsideTransaction";

  constructor() {
    super("the handler wrote to the inbox's database through another connection of TypeORM or nestjs-cls, so a retry would repeat the write:"
      + " pass the framework's DataSource or root object to the inbox, and write through the handler's argument or txHost.tx."
      + " Wrap a deliberate write in sideWrites(() => …)");
  }
}
