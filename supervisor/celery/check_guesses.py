"""Finds tasks and schedules that would not run because of a guess.

Celery's command line names the application and often the scheduler. A supervisor guesses both unless they are set.

Always true: each finding names the setting that replaces the guess, and setting it lets the check pass.
"""

import sys
from collections.abc import Iterator
from importlib import import_module
from typing import Any, Final

from celery.schedules import maybe_schedule

from supervisor.celery import beat, internals
from supervisor.celery.allow_list.entry import NOTE
from supervisor.core.runtime.formatting import first_few

_GUESS_RULE: Final = "guess"
_SET_SCHEDULER: Final = (
    "Set `{setting}` to the class that you pass to `celery beat --scheduler`, or to `{stored}` for Celery's default."
)
_OTHER_SCHEDULER_SETTINGS: Final = ("redbeat_redis_url", "redbeat_key_prefix", "redbeat_lock_key", "beat_dburi")


def check_scheduler(app: Any) -> Iterator[tuple[str, str]]:
    """Yield the findings about the scheduler that was guessed for *app*, if any."""
    if not (beat.is_scheduler_guessed(app) and beat.runs_in_supervisors(app)):
        return
    setting = f"{app.conf.prefix}beat_scheduler".upper() if app.conf.prefix else "beat_scheduler"
    remedy = _SET_SCHEDULER.format(setting=setting, stored=beat.STORED_SCHEDULER)
    if beat.scheduler_of(app) == beat.DJANGO_SCHEDULER:
        # It drops an entry of any other class, and stores a subclass as its base class, without its `is_due`.
        storable_types = [
            model_schedule[0]
            for model_schedule in import_module("django_celery_beat.schedulers").ModelEntry.model_schedules
        ]
        entries = app.conf.beat_schedule.items()
        if lost_entries := [
            name for name, entry in entries if type(maybe_schedule(entry.get("schedule"))) not in storable_types
        ]:
            cause = "Supervisors assume django-celery-beat's scheduler, which cannot store the schedule of"
            yield _GUESS_RULE, f"beat_scheduler: {cause} {first_few(lost_entries)}. {remedy}"
    if unused_settings := [name for name in _OTHER_SCHEDULER_SETTINGS if app.conf.get(name)]:
        yield (
            _GUESS_RULE,
            f"beat_scheduler: Supervisors do not run the scheduler that reads `{unused_settings[0]}`. {remedy}",
        )


def check_other_applications(app: Any, *, is_guessed: bool) -> Iterator[tuple[str, str]]:
    """Yield a finding for each other application that sends its tasks here, and has something that *app* lacks."""
    for other_app in internals.applications():
        if other_app is app or other_app.main == "default" or not beat.uses_our_transport(other_app):
            continue
        schedules = other_app.conf.beat_schedule if beat.runs_in_supervisors(other_app) else ()
        unserved = [
            *(
                f"the task {name}"
                for name in (other_app.tasks if other_app.autofinalize else ())
                if name not in app.tasks
            ),
            *(f"the module {name}" for name in other_app.loader.default_modules if name not in sys.modules),
            *(f"the schedule {name}" for name in schedules if name not in app.conf.beat_schedule),
        ]
        if unserved:
            cause = f"This supervisor runs the application {app.main!r}, which lacks {first_few(unserved)}."
            remedy = "Choose the application with `SUPERVISOR_CELERY`, and run a supervisor for each one that you need."
            if not is_guessed:
                remedy = "If you need that too, run another supervisor whose `SUPERVISOR_CELERY` names its application."
            if schedules and other_app.main == app.main:
                remedy += " Give it a name of its own, because only one beat runs for each name."
            yield _GUESS_RULE if is_guessed else NOTE, f"the application {other_app.main!r}: {cause} {remedy}"
