"""The script that installs the schema `countersign`, for an application's own migrations."""

from pathlib import Path

# In a checkout, a link to the PostgreSQL adapter. Its `packaged/README.md` describes the files.
_SQL = Path(__file__).with_name("_sql")


def script(version: int) -> str:
    """One SQL statement that migrates to this package's schema, which must have `version` or a later one.

    It leaves a database with a still later schema as it is.
    """
    files = sorted([*_SQL.glob("migrations/*.sql"), *_SQL.glob("src/migrate/*.sql")])
    current = max((int(file.name[:4]) for file in files if file.name[:4].isdigit()), default=None)
    if current is None:
        raise LookupError(
            "countersign-outbox was built without its SQL files; install it from a complete checkout with symbolic"
            " links, or generate this migration again without `--packaged`")

    if version > current:
        raise LookupError(f"countersign-outbox has schema version {current}, not {version}; upgrade the package")

    pairs = ",\n".join(f"'{file.stem}', $countersign_step${_read(file)}$countersign_step$" for file in files)
    return _read(_SQL / "packaged/template.sql").replace("@FILES@", pairs)


def alembic_upgrade(version: int) -> None:
    """Runs `script` in an Alembic revision. It does nothing on a database other than PostgreSQL."""
    from alembic import op
    from sqlalchemy import DDL

    if op.get_context().dialect.name == "postgresql":
        # DDL formats its text with the % operator. Unlike text(), it leaves colons alone.
        op.execute(DDL(script(version).replace("%", "%%")))  # type: ignore[no-untyped-call, unused-ignore]


def _read(file: Path) -> str:
    """Keeps line endings, because the migration history has checksums of the bytes."""
    return file.read_bytes().decode()
