"""Records the actions of the dashboard in the admin's history.

Always true: the entries are written after the action has committed, and a failure to write them is only logged. One
request adds a bounded number of entries, however many jobs it changes.

Elsewhere: the actions, and their lines in the log (dashboard/actions.py).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Any, Final

from django.apps import apps
from django.db import connections, router, transaction

from supervisor.django.models import Job, Queue, Schedule
from supervisor.runtime.formatting import clean
from supervisor.runtime.log import get_logger

MAX_ENTRIES: Final = 200
"""How many objects of one request get their own entry. The others are only counted."""
_MAX_TITLE_CHARS: Final = 200  # of LogEntry.object_repr
_MODELS: Final = {"job": Job, "queue": Queue, "schedule": Schedule}

log = get_logger("dashboard")


class History:
    """What one request has changed."""

    def __init__(self) -> None:
        self._changes: list[tuple[str, str, str]] = []
        self._overflow: Counter[tuple[str, str]] = Counter()

    def add(self, command: str, subject: str, names: Sequence[object]) -> None:
        """Note that *command* has changed the objects with these *names*. *subject* is a noun such as "job"."""
        room = MAX_ENTRIES - len(self._changes)
        self._changes += [(command, subject, str(name)) for name in names[:room]]
        if len(names) > room:
            self._overflow[command, subject] += len(names) - room

    def save(self, user: Any) -> None:
        """Write the entries in the name of *user*."""
        if not self._changes or not apps.is_installed("django.contrib.admin"):
            return
        try:
            self._write(user)
        except Exception as error:
            log.warning("dashboard.not_recorded", reason=repr(error), did="left the action out of the admin's history")

    def _write(self, user: Any) -> None:
        from django.contrib.admin.models import CHANGE, DELETION, LogEntry
        from django.contrib.contenttypes.models import ContentType

        def entry(command: str, subject: str, name: str | None, title: str) -> LogEntry:
            return LogEntry(
                user_id=user.pk,
                content_type_id=ContentType.objects.get_for_model(_MODELS[subject]).pk if subject in _MODELS else None,
                object_id=name,
                object_repr=clean(title)[:_MAX_TITLE_CHARS],
                action_flag=DELETION if command in ("delete", "drop") else CHANGE,
                change_message=f"In the dashboard: {command.replace('_', ' ')}.",
            )

        alias = router.db_for_write(LogEntry)
        is_nested = connections[alias].in_atomic_block  # a middleware may have opened a transaction
        with transaction.atomic(using=alias):
            for command, subject, name in self._changes:
                entry(command, subject, name, f"{subject} {name}").save()
            for (command, subject), count in self._overflow.items():
                entry(command, "", None, f"{count:,} more {subject}{'s' * (count != 1)}").save()
            if is_nested:  # a deferred foreign key would fail that transaction's commit
                connections[alias].check_constraints([LogEntry._meta.db_table])
