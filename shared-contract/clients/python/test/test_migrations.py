"""The packaged migration script. The binary's tests run the generated migrations in Django and Alembic."""

import shutil
import subprocess
import tarfile
from pathlib import Path

import psycopg
import pytest

from countersign import migrations
from countersign.migrations import script

from test_countersign import MIGRATIONS

VERSION = len(list(MIGRATIONS.glob("[0-9]*.sql")))
STATE = """SELECT ARRAY(SELECT (version, description, checksum)::text FROM countersign.migration ORDER BY version),
                  source_digest, catalog_digest FROM countersign.installation"""
RELEASE = MIGRATIONS.parents[3] / "app-bootstrap/tests/compat/fixtures/b0d819f4.tar.gz"


def test_an_earlier_version_installs_the_schema_of_the_package(
    empty_url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch,
) -> None:
    current = script(VERSION)

    # The next release adds a table and a function.
    for folder in ("migrations", "src/migrate", "packaged"):
        shutil.copytree(MIGRATIONS.parent / folder, tmp_path / folder)
    (tmp_path / f"migrations/{VERSION + 1:04}_next.sql").write_text("CREATE TABLE countersign.next ();")
    (tmp_path / "migrations/R__7_next.sql").write_text(
        "CREATE OR REPLACE FUNCTION countersign.next() RETURNS boolean RETURN EXISTS (TABLE countersign.next);")
    monkeypatch.setattr(migrations, "_SQL", tmp_path)

    with psycopg.connect(empty_url) as connection:
        connection.execute(script(VERSION))
        assert connection.execute("SELECT countersign.next()").fetchone() == (False,)

        # After a downgrade, the package leaves that schema as it is.
        upgraded = connection.execute(STATE).fetchone()
        connection.execute(current)
        assert connection.execute(STATE).fetchone() == upgraded


def test_a_later_version_is_an_error() -> None:
    with pytest.raises(LookupError, match=f"version {VERSION}, not {VERSION + 1}; upgrade the package"):
        script(VERSION + 1)


def test_upgrades_the_database_of_a_release(empty_url: str) -> None:
    with psycopg.connect(empty_url, autocommit=True) as connection, tarfile.open(RELEASE) as fixtures:
        connection.execute(script(VERSION))  # also creates the roles that the dump needs
        installed = connection.execute(STATE).fetchone()
        connection.execute("DROP SCHEMA countersign CASCADE")
        dump = fixtures.extractfile("./postgres/dump.sql").read()
        subprocess.run(["psql", "-Xq", "-v", "ON_ERROR_STOP=1", empty_url], input=dump, check=True)
        events = "SELECT array_agg(envelope_sha256 ORDER BY position) FROM countersign.outbox_event"
        [stored] = connection.execute(events).fetchone()
        connection.execute(script(VERSION))
        assert connection.execute(STATE).fetchone() == installed
        assert stored and connection.execute(events).fetchone() == (stored,)

        # Only the binary can rebuild a lost history.
        connection.execute("DELETE FROM countersign.migration")
        with pytest.raises(psycopg.Error, match="does not match its migration history"):
            connection.execute(script(VERSION))


def test_a_package_without_the_sql_names_the_alternative(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(migrations, "_SQL", tmp_path / "missing")
    with pytest.raises(LookupError, match="--packaged"):
        script(VERSION)
