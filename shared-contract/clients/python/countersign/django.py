"""The Django migration operation that `countersign migrate --sql django --packaged` generates a call of."""

from typing import Any

from django.db import router
from django.db.migrations.operations.base import Operation

from .migrations import script


class MigrateOutbox(Operation):  # type: ignore[misc]
    """Migrates to the package's schema, which must have `version` or a later one. It skips other databases."""

    def __init__(self, version: int) -> None:
        self.version = version

    def describe(self) -> str:
        return f"Migrate the schema countersign to version {self.version} or later"

    def state_forwards(self, app_label: str, state: Any) -> None:
        """No model changes."""

    def database_forwards(self, app_label: str, schema_editor: Any, from_state: Any, to_state: Any) -> None:
        connection = schema_editor.connection
        if connection.vendor == "postgresql" and router.allow_migrate(connection.alias, app_label):
            schema_editor.execute(script(self.version), params=None)

    def database_backwards(self, app_label: str, schema_editor: Any, from_state: Any, to_state: Any) -> None:
        """The schema stays, because it may hold pending events."""
