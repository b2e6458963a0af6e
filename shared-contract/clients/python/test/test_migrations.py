"""The packaged migration script. The binary's tests run the generated migrations in Django and Alembic."""

import shutil
import subprocess
from pathlib import Path

import psycopg
import pytest

from countersign import migrations
from countersign.migrations import script

from test_countersign import MIGRATIONS

VERSION = len(list(MIGRATIONS.glob("[0-9]*.sql")))
STATE = """SELECT ARRAY(SELECT (version, description, checksum)::text FROM countersign.migration ORDER BY version),
                  source_digest, catalog_digest FROM countersign.installation"""
RELEASE = MIGRATIONS.parents[3] / "app-bootstrap/tests/compat/fixtures/b0d819f4/postgres/dump.sql"


def use_unreleased_copy(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Gives the package a copy of its SQL in which the current version has no released script."""
    for folder in ("migrations", "src/migrate", "packaged"):
        shutil.copytree(MIGRATIONS.parent / folder, directory / folder)
    (directory / f"packaged/{VERSION:04}.sql").unlink(missing_ok=True)
    monkeypatch.setattr(migrations, "_SQL", directory)


def test_a_version_keeps_its_meaning_after_a_package_upgrade(
    empty_url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch,
) -> None:
    released = subprocess.run(["countersign", "migrate", "--sql"], capture_output=True, check=True).stdout
    with psycopg.connect(empty_url) as connection:
        connection.execute(script(VERSION))
        before = connection.execute(STATE).fetchone()
        connection.rollback()

        # The next release records this one's script, and adds a table and a function.
        use_unreleased_copy(tmp_path, monkeypatch)
        (tmp_path / f"migrations/{VERSION + 1:04}_next.sql").write_text("CREATE TABLE countersign.next ();")
        (tmp_path / "migrations/R__7_next.sql").write_text(
            "CREATE OR REPLACE FUNCTION countersign.next() RETURNS boolean RETURN EXISTS (TABLE countersign.next);")
        with pytest.raises(LookupError, match=f"never released, so change it to {VERSION + 1}"):
            script(VERSION)
        with pytest.raises(LookupError, match="upgrade the package"):
            script(VERSION + 2)
        (tmp_path / f"packaged/{VERSION:04}.sql").write_bytes(released)

        connection.execute(script(VERSION))
        assert connection.execute(STATE).fetchone() == before
        connection.execute(script(VERSION + 1))
        assert connection.execute("SELECT countersign.next()").fetchone() == (False,)
        after = connection.execute(STATE).fetchone()
        monkeypatch.undo()
        connection.execute(script(VERSION))
        assert connection.execute(STATE).fetchone() == after != before


def test_upgrades_the_database_of_a_release(empty_url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with psycopg.connect(empty_url, autocommit=True) as connection:
        connection.execute(script(VERSION))  # also creates the roles that the dump needs
        installed = connection.execute(STATE).fetchone()
        connection.execute("DROP SCHEMA countersign CASCADE")
        subprocess.run(["psql", "-Xq", "-v", "ON_ERROR_STOP=1", "-f", RELEASE, empty_url], check=True)
        events = "SELECT array_agg(envelope_sha256 ORDER BY position) FROM countersign.outbox_event"
        [stored] = connection.execute(events).fetchone()
        connection.execute(script(VERSION))
        assert connection.execute(STATE).fetchone() == installed
        assert stored and connection.execute(events).fetchone() == (stored,)

        # Unlike a released script, the template cannot rebuild a lost history.
        use_unreleased_copy(tmp_path, monkeypatch)
        connection.execute("DELETE FROM countersign.migration")
        with pytest.raises(psycopg.Error, match="does not match its migration history"):
            connection.execute(script(VERSION))


def test_a_package_without_the_sql_names_the_alternative(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(migrations, "_SQL", tmp_path / "missing")
    with pytest.raises(LookupError, match="--packaged"):
        script(VERSION)
