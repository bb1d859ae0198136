"""Finds tasks and schedules that would not run because of a guess.

Celery's command line names the application and often the scheduler. A supervisor guesses both unless they are set.

Always true: each finding names the setting that replaces the guess, and setting it lets the check pass.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from importlib import import_module
from typing import Any, Final

from celery.schedules import maybe_schedule

from supervisor.celery import beat, internals
from supervisor.celery.allow_list.entry import NOTE

_GUESS: Final = "guess"
_MOST_NAMES: Final = 10
_SET_SCHEDULER: Final = (
    "Set `{setting}` to the class that you pass to `celery beat --scheduler`, or to `{stored}` for Celery's default."
)
_OF_OTHER_SCHEDULERS: Final = ("redbeat_redis_url", "redbeat_key_prefix", "redbeat_lock_key", "beat_dburi")


def of_scheduler(app: Any) -> Iterator[tuple[str, str]]:
    """Yield the findings about the scheduler that was guessed for *app*, if any."""
    if not (beat.is_guessed(app) and beat.is_ours(app)):
        return
    setting = f"{app.conf.prefix}beat_scheduler".upper() if app.conf.prefix else "beat_scheduler"
    remedy = _SET_SCHEDULER.format(setting=setting, stored=beat.STORED)
    if beat.scheduler_of(app) == beat.OF_DJANGO:
        # It drops an entry of any other class, and stores a subclass as its base class, without its `is_due`.
        storable = [
            model_schedule[0]
            for model_schedule in import_module("django_celery_beat.schedulers").ModelEntry.model_schedules
        ]
        entries = app.conf.beat_schedule.items()
        if lost := [name for name, entry in entries if type(maybe_schedule(entry.get("schedule"))) not in storable]:
            cause = "Supervisors assume django-celery-beat's scheduler, which cannot store the schedule of"
            yield _GUESS, f"beat_scheduler: {cause} {_listed(lost)}. {remedy}"
    if unused := [name for name in _OF_OTHER_SCHEDULERS if app.conf.get(name)]:
        yield _GUESS, f"beat_scheduler: Supervisors do not run the scheduler that reads `{unused[0]}`. {remedy}"


def of_other_applications(app: Any, *, is_guessed: bool) -> Iterator[tuple[str, str]]:
    """Yield a finding for each other application that sends its tasks here, and has something that *app* lacks."""
    for other in internals.applications():
        if other is app or other.main == "default" or not beat.has_moved(other):
            continue
        schedules = other.conf.beat_schedule if beat.is_ours(other) else ()
        unserved = [
            *(f"the task {name}" for name in (other.tasks if other.autofinalize else ()) if name not in app.tasks),
            *(f"the module {name}" for name in other.loader.default_modules if name not in sys.modules),
            *(f"the schedule {name}" for name in schedules if name not in app.conf.beat_schedule),
        ]
        if unserved:
            cause = f"This supervisor runs the application {app.main!r}, which lacks {_listed(unserved)}."
            remedy = "Choose the application with `SUPERVISOR_CELERY`, and run a supervisor for each one that you need."
            if not is_guessed:
                remedy = "If you need that too, run another supervisor whose `SUPERVISOR_CELERY` names its application."
            if schedules and other.main == app.main:
                remedy += " Give it a name of its own, because only one beat runs for each name."
            yield _GUESS if is_guessed else NOTE, f"the application {other.main!r}: {cause} {remedy}"


def _listed(names: list[str]) -> str:
    more = f" and {len(names) - _MOST_NAMES} more" if len(names) > _MOST_NAMES else ""
    return ", ".join(names[:_MOST_NAMES]) + more
