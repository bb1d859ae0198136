"""The database with the job queue: which of the project's databases it is, its address, and its schema.

Always true: Django's router decides, as for every app. `db_for_write` of this app's models names the database, and
`allow_migrate` says where `migrate` may install the schema.

Elsewhere: installing and upgrading (db/schema/migrate.py); when that happens (migrations/, schema.py).
"""

from __future__ import annotations

from typing import Any, Final

from django.apps import apps
from django.db import DEFAULT_DB_ALIAS, connections, router

LABEL: Final = "supervisor"
"""The label of this app."""


def queue_alias() -> str:
    """The alias of the database that has the queue."""
    if not apps.is_installed("supervisor.django"):
        return DEFAULT_DB_ALIAS
    return router.db_for_write(apps.get_model(LABEL, "Job"))


def queue_connection() -> Any:
    """This thread's connection to the database that has the queue."""
    return connections[queue_alias()]
