/** Answers a subscription's webhook request. */

import { Reject, RetryLater } from "./decisions.js";
import { attempt, Failure, subjectOf } from "./failure.js";
import { headersByName, type HttpHeaders } from "./http-headers.js";
import { fromWebhook, isPermanentFailure, type ReceivedEvent } from "./inbox.js";
import { rawBody, type RawBody } from "./raw-body.js";
import { signatureProblem, signingKeys } from "./signature.js";

/** The response to send. */
export interface WebhookResponse {
  status: 200 | 401 | 422 | 500 | 503;
  /** Plain text, which `countersign inbox attempts` shows. It has no message of the application's errors, except a `Reject`'s reason. */
  text: string;
}

/** The options of `Inbox.handleWebhook` and `Inbox.receiveWebhook`. */
export interface WebhookOptions {
  /** Gets the failures, without any payload. The default is `console`. */
  logger?: { warn(message: string): unknown };
}

/** Throws only for a malformed secret or a parsed body. */
export async function answerWebhook(
  consumer: string, secret: string, headers: HttpHeaders, body: RawBody | undefined, apply: (event: ReceivedEvent) => unknown,
  { logger = console }: WebhookOptions,
): Promise<WebhookResponse> {
  const warn = (message: string): unknown => logger.warn(`countersign inbox ${consumer}: ${message}`);
  const [keys, named] = [signingKeys(secret), headersByName(headers)];
  // Express has no body for an empty request, which is not the application's mistake.
  const content = rawBody(body === undefined && !named.has("webhook-signature") ? "" : body);

  const problem = signatureProblem(keys, named, content);
  if (problem) {
    warn(`refused a request: ${problem}`);
    return { status: 401, text: problem };
  }

  let event: ReceivedEvent | undefined;
  try {
    event = fromWebhook(content, named);
    await apply(event);
    return { status: 200, text: "ok" };
  } catch (error) {
    const { decision, summary, frames } = new Failure(error);
    if (decision instanceof RetryLater) {
      return { status: 503, text: `RetryLater: ${decision.message}` };
    }

    warn(`${subjectOf(event)} failed with ${summary}${frames}`);
    if (decision instanceof Reject) {
      return { status: 422, text: `Reject: ${decision.message}` };
    }
    return { status: attempt(() => isPermanentFailure(error)) ? 422 : 500, text: summary };
  }
}
