"""Where the user has written the address of the database, so that a message can say what to correct.

The environment alone does not tell: `manage.py supervisor` copies the addresses of its project into the variables.
"""

from __future__ import annotations

import os

_copied_from: str | None = None


def note_copied_from(setting: str | None) -> None:
    """Note that the addresses in the environment come from *setting*. None means that they no longer do."""
    global _copied_from
    _copied_from = setting


def address_setting() -> str:
    """The name of the setting with the addresses of this process."""
    lists = (name for name in ("SUPERVISOR_DATABASES", "SUPERVISOR_DATABASES_FILE") if os.environ.get(name))
    return _copied_from or next(lists, "SUPERVISOR_DATABASE_URL")
