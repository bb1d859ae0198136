"""Tracks which setting the database URL came from, so that an error message can say what to fix.

The environment is not enough to tell, because `manage.py supervisor` copies its project's URLs into the variables.
"""

from __future__ import annotations

import os

_copied_from: str | None = None


def note_copied_from(setting: str | None) -> None:
    """Record that the URLs in the environment were copied from *setting*. None clears this."""
    global _copied_from
    _copied_from = setting


def url_setting_name() -> str:
    """The name of the setting that holds this process's database URLs."""
    list_variables = (name for name in ("SUPERVISOR_DATABASES", "SUPERVISOR_DATABASES_FILE") if os.environ.get(name))
    return _copied_from or next(list_variables, "SUPERVISOR_DATABASE_URL")
