"""Reads a Kafka record's metadata from the HTTP headers of a webhook request."""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Protocol
from urllib.parse import unquote, unquote_to_bytes


class HttpHeaders(Protocol):
    """A dict, or the request headers of Django, Flask, Starlette or `http.server`."""

    def items(self) -> Iterable[tuple[str, str]]: ...


@dataclass(frozen=True, kw_only=True)
class RecordMetadata:
    """The metadata that a subscription forwards with a record. The webhook's signature does not cover it."""

    headers: Mapping[str, bytes] = field(default_factory=dict, repr=False)  # by lower-case name
    cloud_event: Mapping[str, str] = field(default_factory=dict, repr=False)  # attributes and listed extensions
    schema_type: str | None = None  # such as an Avro record's full name
    traceparent: str | None = None
    tracestate: str | None = field(default=None, repr=False)
    omitted: int = 0  # the number of values that exceeded the request's size limit

    @classmethod
    def from_webhook(cls, headers: HttpHeaders) -> RecordMetadata:
        """Decodes the request's headers."""
        named = {name.lower(): value for name, value in headers.items()}
        for name, value in list(named.items()):
            # Proxies drop names with dots or underscores, so those also arrive escaped.
            if escaped := re.fullmatch("countersign-escaped-(header|ce)-(.+)", name):
                named[f"countersign-{escaped[1]}-{unquote(escaped[2].replace('-', '%'))}"] = value

        def decode(prefix: str) -> dict[str, bytes]:
            return {name.removeprefix(prefix): unquote_to_bytes(value.encode(errors="replace"))
                    for name, value in named.items() if name.startswith(prefix)}

        omitted = named.get("countersign-omitted-headers", "")
        return cls(
            headers=decode("countersign-header-"),
            cloud_event={name: value.decode(errors="replace") for name, value in decode("countersign-ce-").items()},
            schema_type=_text(decode("countersign-schema-").get("type")),
            traceparent=named.get("traceparent"),
            tracestate=named.get("tracestate"),
            omitted=int(omitted) if re.fullmatch("[0-9]{1,9}", omitted) else 0)

    def header(self, name: str) -> str | None:
        """A forwarded header as UTF-8 text. The name's case does not matter."""
        return _text(self.headers.get(name.lower()))


def _text(value: bytes | None) -> str | None:
    return None if value is None else value.decode(errors="replace")
