"""A test database enforces a contract's `sequence` option, as production does."""

from pathlib import Path

import psycopg
import pytest

from countersign import Outbox, Refused
from countersign.testing import prepare_database


def test_rejects_an_append_without_its_required_sequence(url: str, tmp_path: Path) -> None:
    terms = 'destination = "shop-events"\naggregate = "order"\nsequence = "required"\n'
    (tmp_path / "shop.order.noted.v1.toml").write_text(terms)
    (tmp_path / "shop.order.noted.v1.schema.json").write_text(
        '{"$schema": "https://json-schema.org/draft/2020-12/schema", "type": "object"}')
    outbox = Outbox(tmp_path)
    with psycopg.connect(url) as connection:
        prepare_database(connection, tmp_path)
        outbox.append(connection, "shop.order.noted", "a", 1, {})
        with pytest.raises(Refused, match="sequence: missing"):
            outbox.append(connection, "shop.order.noted", "a", None, {})
        connection.rollback()
