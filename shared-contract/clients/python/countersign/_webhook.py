"""Verifies a webhook request's Standard Webhooks signature, and chooses the response to it."""

import hmac
import logging
import re
import time
from base64 import b64decode, b64encode
from typing import NamedTuple

from ._event import Event, raw_body
from ._failures import Failure
from ._record_metadata import HttpHeaders
from ._verdicts import RetryLater

_TOLERANCE_SECONDS = 300
_MALFORMED_SECRET = "each line of the secret must be 24 to 64 bytes in base64, with or without the prefix whsec_"

_log = logging.getLogger("countersign")


class WebhookResponse(NamedTuple):
    """The HTTP status and the plain text to respond with. `countersign inbox attempts` shows the text."""

    status: int
    text: str


def signing_keys(secret: str) -> list[bytes]:
    """The key on each line of a subscription's secret. Raises `ValueError`."""
    lines = secret.split() if isinstance(secret, str) else []
    try:
        keys = [b64decode(line.removeprefix("whsec_"), validate=True) for line in lines]
    except ValueError:
        keys = []

    if not keys or not all(24 <= len(key) <= 64 for key in keys):
        raise ValueError(_MALFORMED_SECRET)
    return keys


def signature(key: bytes, message_id: str, timestamp: str, body: bytes) -> bytes:
    """One entry of the header `webhook-signature`."""
    signed = f"{message_id}.{timestamp}.".encode(errors="replace") + body
    return b"v1," + b64encode(hmac.digest(key, signed, "sha256"))


def refusal(consumer: str, secret: str, headers: HttpHeaders, body: bytes | str) -> WebhookResponse | None:
    """The response to a request that is not authentic, which it logs. It raises for the caller's own mistakes."""
    if problem := _signature_problem(signing_keys(secret), headers, raw_body(body)):
        _log.warning("webhook %s: refused a request: %s", consumer, problem)
        return WebhookResponse(401, problem)
    return None


def _signature_problem(keys: list[bytes], headers: HttpHeaders, content: bytes) -> str | None:
    named = {name.lower(): value for name, value in headers.items()}
    message_id, timestamp, given = (named.get(f"webhook-{name}", "") for name in ("id", "timestamp", "signature"))

    if not (message_id and given and re.fullmatch("[0-9]{1,12}", timestamp)):
        return "the request needs the headers webhook-id, webhook-timestamp and webhook-signature"
    if abs(time.time() - int(timestamp)) > _TOLERANCE_SECONDS:
        return "webhook-timestamp is over 5 minutes from the receiver's time; check the clocks"

    expected = [signature(key, message_id, timestamp, content) for key in keys]
    if not any(hmac.compare_digest(one, other) for one in given.encode(errors="replace").split() for other in expected):
        return "the signature does not match; pass the subscription's secret and the raw body"
    return None


def success_response(is_new: bool) -> WebhookResponse:
    return WebhookResponse(200, "applied" if is_new else "duplicate")


def failure_response(consumer: str, event: Event | None, error: Exception) -> WebhookResponse:
    """It also logs the failure."""
    failure = Failure(error)
    failure.log(f"webhook {consumer}", event)

    if isinstance(failure.verdict, RetryLater):
        return WebhookResponse(503, "the handler asked to be retried later")
    return WebhookResponse(422 if failure.is_permanent else 500, failure.response)
