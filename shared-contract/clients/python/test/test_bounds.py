"""Payloads that are expensive to validate, from the table that all clients share."""

import json
from pathlib import Path
from typing import Any

import pytest

from countersign import Refused
from countersign.testing import RecordingOutbox

from test_countersign import SHARED

TABLE = json.loads((SHARED / "golden/bounds.json").read_text())


def findings_of(schema: Any, value: str, directory: Path) -> list[str]:
    (directory / "test.v1.schema.json").write_text(json.dumps(schema))
    try:
        RecordingOutbox(directory).append(None, "test", 1, None, f'{{"value":{value}}}')
    except Refused as refused:
        return refused.findings
    return []


@pytest.mark.parametrize("case", TABLE["cases"], ids=lambda case: case["name"])
def test_validation_is_bounded(case: dict[str, Any], tmp_path: Path) -> None:
    value = "".join(text.replace("#", str(index)) for text, count in case["value"] for index in range(count))
    findings = findings_of(TABLE["schemas"][case["schema"]], value, tmp_path)
    assert (not findings) == case["valid"], findings
    assert len(findings) <= 20
    for finding in findings:
        assert finding.startswith("payload/value")
        assert ("too complex" in finding) == ("python" in case.get("too_complex_in", []))


def test_a_recursive_schema_lists_every_error(tmp_path: Path) -> None:
    node = {"properties": {"next": {"$ref": "#/$defs/node"}, "size": {"maximum": 9}}, "required": ["name"]}
    schema = {"properties": {"value": {"$ref": "#/$defs/node"}}, "$defs": {"node": node}}
    assert sorted(findings_of(schema, '{"next":{"name":"a","size":10}}', tmp_path)) == [
        "payload/value/name: required", "payload/value/next/size: maximum 9"]
