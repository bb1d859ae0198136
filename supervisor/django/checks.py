"""The system checks: `manage.py check` names what would keep jobs from running, and what to do about it.

    supervisor.E001   the queue's database is not PostgreSQL
    supervisor.E002   a setting SUPERVISOR_... cannot be used
    supervisor.E003   the tasks of the project cannot become handlers
    supervisor.E004   an option of a task backend does not exist or cannot be used
    supervisor.E005   django_tasks is not an installed app
    supervisor.W002   a setting SUPERVISOR_... does not exist
    supervisor.W001   the schema is older than this release     (checks of the database: check --database default)

Always true: only W001 queries the database.
"""

from __future__ import annotations

from collections.abc import Sequence
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

from django.apps import apps
from django.core.checks import CheckMessage, Error, Warning
from django.db import connections

from supervisor.db.schema.migrate import Installed, check_version
from supervisor.db.statements import queue_schema, statement
from supervisor.django import settings
from supervisor.django.database import queue_alias
from supervisor.django.schema import belongs
from supervisor.errors import HandlersFailed, SchemaMissing, SchemaTooNew, SettingsInvalid, SupervisorError

if TYPE_CHECKING:
    from supervisor.django.backend import Backend


def check_queue(app_configs: Any = None, **_: Any) -> list[CheckMessage]:
    """Check the settings and the tasks of the project."""
    return [*_check_database(), *_check_settings(), *_check_tasks()]


def _check_database() -> list[CheckMessage]:
    alias = queue_alias()
    vendor = connections[alias].vendor
    if vendor == "postgresql":
        return []
    return [
        Error(
            f"The job queue would be in the database {alias!r}, which is {vendor}.",
            hint="Use django.db.backends.postgresql, or a database router that sends the app 'supervisor' to a "
            "PostgreSQL database.",
            id="supervisor.E001",
        )
    ]


def _check_settings() -> list[CheckMessage]:
    from supervisor.settings import Settings
    from supervisor.settings.environment import strangers

    given = settings.given()
    if not given:
        return []
    found: list[CheckMessage] = [
        Warning(line, id="supervisor.W002") for line in strangers(given, Settings.model_fields)
    ]
    try:
        Settings.load()
    except SettingsInvalid as error:
        hint = "Change it in settings.py, or the environment variable of the same name. docs/settings.md lists them."
        found += [Error(problem, hint=hint, id="supervisor.E002") for problem in error.problems]
    return found


def _check_tasks() -> list[CheckMessage]:
    from supervisor.django.discovery import declare_tasks, import_tasks

    try:
        import_tasks()
        declare_tasks()
    except HandlersFailed as error:
        return [Error(str(error), hint=error.traceback_text, id="supervisor.E003")]
    except SupervisorError as error:
        return [Error(str(error), hint="Change the options of the task.", id="supervisor.E003")]
    return []


def check_backend(backend: Backend) -> list[CheckMessage]:
    """Check the options of one entry of TASKS."""
    from supervisor.django.declaration import KNOWN
    from supervisor.django.interface import IN_DJANGO

    found: list[CheckMessage] = [
        Error(
            f"TASKS[{backend.alias!r}]: OPTIONS has {name!r}, which is not an option.",
            hint=f"The options are {', '.join(sorted(KNOWN))}.",
            id="supervisor.E004",
        )
        for name in sorted(set(backend.options) - KNOWN)
    ]
    if not IN_DJANGO and find_spec("django_tasks") is not None and not apps.is_installed("django_tasks"):
        found.append(
            Error(
                "TASKS is set, and django_tasks is not an installed app.",
                hint="Add 'django_tasks' to INSTALLED_APPS.",
                id="supervisor.E005",
            )
        )
    return found


def check_schema(app_configs: Any = None, databases: Sequence[str] | None = None, **_: Any) -> list[CheckMessage]:
    """Check whether the schema in the database is the one of this release. A missing one is created by `migrate`."""
    alias, schema = queue_alias(), queue_schema(None)
    if alias not in (databases or ()) or not belongs(alias):
        return []
    with connections[alias].cursor() as cursor:
        cursor.execute("select to_regclass(%s) is not null", [f"{schema}.migration"])
        if not cursor.fetchone()[0]:
            return []
        cursor.execute(statement("version", schema).decode())
        row = cursor.fetchone()
    try:
        check_version(Installed(*row) if row else Installed(None), schema)
    except SchemaMissing:
        return [
            Warning(
                f"The schema {schema!r} of the job queue is older than this release of pg-supervisor.",
                hint="Run manage.py migrate.",
                id="supervisor.W001",
            )
        ]
    except SchemaTooNew:
        return []  # an older release can work with it
    return []
