/** The errors for a received event that was not applied. */

import { recognizeAcrossCopies } from "./copies.js";

/** The event cannot be applied, and retrying will not help. Set it aside for an operator. */
export class InboxError extends Error {
  static { recognizeAcrossCopies(this, "InboxError", { hasOwnMessage: false }); }
}

/** The record or request body is not an event in a known wire format. */
export class MalformedEvent extends InboxError {
  static { recognizeAcrossCopies(this, "MalformedEvent"); }

  override readonly name: "MalformedEvent" | "InvalidPayload" = "MalformedEvent";
}

/** The payload does not fit the schema of its event type. */
export class InvalidPayload extends MalformedEvent {
  static { recognizeAcrossCopies(this, "InvalidPayload"); }

  override readonly name = "InvalidPayload";
}

/** The event id was already received with different content. */
export class IdentityCollision extends InboxError {
  static { recognizeAcrossCopies(this, "IdentityCollision"); }

  override readonly name = "IdentityCollision";
}

/** The event is older than the inbox's retention, so it may already have been applied. */
export class TooOld extends InboxError {
  static { recognizeAcrossCopies(this, "TooOld"); }

  override readonly name = "TooOld";
}

/** No handler takes the event's contract or version. Retry the event, because a deploy can add the handler. */
export class MissingHandler extends Error {
  static { recognizeAcrossCopies(this, "MissingHandler"); }

  override readonly name = "MissingHandler";
}
