"""An append waits for its aggregate's other writers, unless the contract turns that off."""

from pathlib import Path

import psycopg
import pytest

from countersign import Outbox, sqlstate
from countersign.testing import prepare_database

from frameworks import FRAMEWORKS, outbox


# Django gets the error from `try_append`, and psycopg from `append`.
@pytest.mark.parametrize("name", ["django", "psycopg"])
def test_a_lock_timeout_names_its_cause(name: str, url: str) -> None:
    with psycopg.connect(url) as outer, FRAMEWORKS[name](url) as framework:
        outbox.append(outer, "shop.order.placed", "a", None, {"total": 1}, version=2)

        with (pytest.raises(Exception, match="has appended an event for this aggregate") as raised,
              framework.transaction() as inner):
            inner.cursor().execute("SET LOCAL lock_timeout = '50ms'")
            framework.append(inner, "a", 1)
        outer.rollback()

    assert sqlstate(raised.value) == "55P03"


def test_a_test_database_has_the_contracts_setting(url: str, tmp_path: Path) -> None:
    terms = 'destination = "shop-events"\naggregate = "order"\naggregate-lock = "off"\n'
    (tmp_path / "shop.order.viewed.v1.toml").write_text(terms)
    (tmp_path / "shop.order.viewed.v1.schema.json").write_text(
        '{"$schema": "https://json-schema.org/draft/2020-12/schema", "type": "object"}')
    unlocked = Outbox(tmp_path)

    with psycopg.connect(url) as outer, psycopg.connect(url) as inner:
        prepare_database(outer, tmp_path)
        outer.commit()
        inner.execute("SET LOCAL lock_timeout = '50ms'")

        ids = {unlocked.append(connection, "shop.order.viewed", "a", None, {}) for connection in (outer, inner)}
        outer.rollback()
        inner.rollback()

    assert len(ids) == 2
