"""The cause and the remedy of common mistakes. `golden/hints.json` has the texts that all the libraries share.

A hint names fields and types, and never a payload's values.
"""

import json
import re
from collections.abc import Collection, Mapping
from difflib import get_close_matches

from ._schema import Schema

NOT_JSON = "the payload is not JSON; pass an object whose values JSON can represent, or valid JSON text"
MISSING_DIRECTORY = (
    "the contracts directory does not exist; check its path, which is relative to the working directory, and that your"
    " build includes it")
OTHER_RULE = (
    "each finding names a field and the schema's rule that it breaks;"
    " add or correct the field, or change the rule in a new version of the contract")
UNDECLARED_RULES = ("additionalProperties", "unevaluatedProperties")
_JSON_TYPES = {
    dict: "object", list: "array", str: "string", int: "number", float: "number", bool: "boolean", type(None): "null",
}


class Hint(Exception):
    """Shows a hint in a traceback, as the cause of an error that cannot have a note."""


def with_note[E: BaseException](error: E, hint: str | None) -> E:
    """Adds the hint to the error's traceback, and leaves its message alone."""
    if hint:
        error.add_note(f"Hint: {hint}")
    return error


def setup_hint(state: str | None, statement: str) -> str | None:
    """Explains the SQLSTATE of a statement that could not call its function."""
    if "countersign.prepare_test_database" in statement:
        return None  # it needs the schema's owner, and not a role

    receives = "countersign.receive" in statement
    claims = "countersign.take_requests" in statement
    tests = "countersign.next_test_event" in statement
    role = "countersign_consumer" if receives or claims or tests else "countersign_business"
    migrate = "run `countersign migrate`"
    if receives:
        migrate += ", with `--only receipts` if the database only receives events"
    if claims:
        migrate += "; a worker must connect to the database of `countersign serve`"

    match state:
        case "3F000":
            return f"this database has no Countersign schema; check the database's name, and {migrate}"
        case "42883":
            return (f"the Countersign schema is incomplete or older than this library; {migrate}. If your own migration"
                    " tool installs the schema, add a new migration file from `countersign migrate --sql`")
        case "42501":
            return f"the database user lacks the role {role}; run `GRANT {role} TO your_user` as an administrator"
    return None


def field_name(name: object) -> str:
    """The name of a payload's member for an error message, or `*` if it may be data."""
    return str(name) if re.fullmatch(r"[A-Za-z_]+\d?", str(name)) else "*"


def unknown_option_finding(name: str, known: Collection[str]) -> str:
    """The finding for an option that is not among the `known` ones."""
    meant = get_close_matches(name.lower(), known, 1, 0.75)
    advice = f"did you mean {meant[0]}?" if meant else f"the options are {', '.join(known)}"
    return f"{name}: no such option; {advice}"


def unknown_contract_hint(contract: str, stems: Collection[str]) -> str:
    """Explains a contract version that is not among the `stems`, which are names such as `shop.order.placed.v1`."""
    known = _versions(stems)
    if not known:
        return "the contracts directory has no contracts; check its path, and that your build includes it"

    if versions := sorted(version for name, version in known if name == contract):
        return (f"the contracts directory has only these versions of {contract}: {', '.join(map(str, versions))};"
                " append with one of them, or add the version with `countersign contracts add`")

    distance, nearest = min((_edit_distance(str(contract), name), name) for name, _ in known)
    if 3 * distance > len(nearest):
        return (f"no contract has a similar name; check the order of the arguments, and pass a name such as {nearest},"
                " not a topic or an id, or add the contract with `countersign contracts add`")
    return (f"the nearest name in the contracts directory is {nearest};"
            " correct the name, or add the contract with `countersign contracts add`")


def payload_hint(
    contract: str, version: int, findings: list[str], text: str, schemas: Mapping[str, Schema],
) -> str | None:
    """Explains the findings of the payload `text`, with a line for each kind of mistake."""
    violations = [(place, rule) for place, _, rule in (finding.rpartition(": ") for finding in findings)]
    undeclared = _undeclared_hint(contract, version, violations, text, schemas)
    return "\n".join(filter(None, (undeclared, _type_hint(violations, text), _time_hint(violations)))) or None


def body_hint(body: bytes) -> str:
    """Explains a webhook body that is not an event envelope."""
    try:
        cause = f"the body has the JSON type {_JSON_TYPES[type(json.loads(body))]}, and is not an envelope"
    except (ValueError, RecursionError):
        cause = "the body is not JSON" if body else "the body is empty"
    return f"{cause}; pass the whole request body as it was received, before anything else reads or encodes it"


def _versions(stems: Collection[str]) -> list[tuple[str, int]]:
    return [(parts[1], int(parts[2])) for stem in stems if (parts := re.fullmatch(r"(.+)\.v([0-9]+)", stem))]


def _undeclared_hint(
    contract: str, version: int, violations: list[tuple[str, str]], text: str, schemas: Mapping[str, Schema],
) -> str | None:
    fields = [place for place, rule in violations if rule in UNDECLARED_RULES]
    if not fields:
        return None

    cause = f"version {version} of {contract} does not declare {', '.join(fields)}"
    newer = sorted(other for name, other in _versions(schemas) if name == contract and other > version)
    if not newer:
        return (f"{cause}; remove each undeclared field, or if the model has gained a field, add version {version + 1}"
                " with `countersign contracts add`, and append with that version")

    for other in newer:
        if not schemas[f"{contract}.v{other}"].check(text):
            return f"{cause}; version {other} accepts the payload, so set that version in the event type or the append"
    return f"{cause}; remove each undeclared field, or append with a version that declares it"


def _type_hint(violations: list[tuple[str, str]], text: str) -> str | None:
    for place, rule in violations:
        # With more findings at or below the place, this one may be about one alternative of a union.
        is_alone = sum(f"{other}/".startswith(f"{place}/") for other, _ in violations) == 1
        if not (rule.startswith("type ") and is_alone and (actual := _type_at(place, text))):
            continue

        cause = f"{place} has the JSON type {actual}, but the schema requires {rule.removeprefix('type ')}"
        if place == "payload":
            return f"{cause}; pass an object, and do not encode it as JSON twice"
        return f"{cause}; convert the value to the schema's type, or change that type in a new version of the contract"
    return None


def _time_hint(violations: list[tuple[str, str]]) -> str | None:
    for place, rule in violations:
        if rule == "format date-time":
            return (f"{place} is not an RFC 3339 time with a UTC offset;"
                    " give the time a zone, and write it like 2026-01-31T09:30:00Z")
    return None


def _type_at(place: str, text: str) -> str | None:
    """The JSON type at a finding's place, or None if the place has a hidden name."""
    try:
        value = json.loads(text)
        for step in place.split("/")[1:]:
            value = value[int(step) if isinstance(value, list) else step.replace("~1", "/").replace("~0", "~")]
    except (LookupError, TypeError, ValueError, RecursionError):
        return None
    return _JSON_TYPES[type(value)]


def _edit_distance(left: str, right: str) -> int:
    """The Levenshtein distance."""
    row = list(range(len(right) + 1))
    for character in left:
        previous, row = row, [row[0] + 1]
        for index, other in enumerate(right):
            row.append(min(row[index] + 1, previous[index + 1] + 1, previous[index] + (character != other)))
    return row[-1]
