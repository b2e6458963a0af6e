"""The script that installs the schema `countersign`, for an application's own migrations.

A version always gives the schema of the release that introduced it, also after this package is upgraded.
"""

from pathlib import Path

# In a checkout, a link to the PostgreSQL adapter. Its `packaged/README.md` describes the files.
_SQL = Path(__file__).with_name("_sql")


def script(version: int) -> str:
    """One SQL statement that migrates to a schema version. It leaves a later version as it is."""
    released = _SQL / f"packaged/{version:04}.sql"
    if released.exists():
        return _read(released)

    files = sorted([*_SQL.glob("migrations/*.sql"), *_SQL.glob("src/migrate/*.sql")])
    current = max((int(file.name[:4]) for file in files if file.name[:4].isdigit()), default=None)
    if current is None:
        raise LookupError(
            "countersign-outbox was built without its SQL files; install it from a complete checkout with symbolic"
            " links, or generate this migration again without `--packaged`")

    if version != current:
        remedy = "upgrade the package" if version > current else (
            f"that version was never released, so change it to {current} in this migration")
        raise LookupError(f"countersign-outbox has schema version {current}, not {version}; {remedy}")

    pairs = ",\n".join(f"'{file.stem}', $countersign_step${_read(file)}$countersign_step$" for file in files)
    return _read(_SQL / "packaged/template.sql").replace("@FILES@", pairs)


def alembic_upgrade(version: int) -> None:
    """Migrates to a schema version in an Alembic revision. It does nothing on a database other than PostgreSQL."""
    from alembic import op
    from sqlalchemy import DDL

    if op.get_context().dialect.name == "postgresql":
        # DDL formats its text with the % operator. Unlike text(), it leaves colons alone.
        op.execute(DDL(script(version).replace("%", "%%")))  # type: ignore[no-untyped-call, unused-ignore]


def _read(file: Path) -> str:
    """Keeps line endings, because the migration history has checksums of the bytes."""
    return file.read_bytes().decode()
