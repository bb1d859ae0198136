"""Finds a beat that cannot send any task. It would take each run that is due, and drop it.

Elsewhere: single tasks that cannot be sent (check.py, and beat_sending.py while beat runs).
"""

from typing import Any, Final

from kombu import serialization

from supervisor.celery import beat, internals
from supervisor.celery.allow_list.settings import has_moved_all_queues
from supervisor.celery.message import PICKLE, REGISTER_TYPES
from supervisor.core.settings import Settings

_CAUSE: Final = "beat: It cannot send any task, so every periodic run would be lost."


def refusal(app: Any, settings: Settings) -> str | None:
    """Why a supervisor with these *settings* must not run the beat of *app*, or None."""
    if not (settings.fire_schedules and beat.runs_in_supervisors(app) and has_moved_all_queues(app)):
        return None
    if (scheduler := beat.scheduler_of(app)) is None:
        return None
    if app.conf.task_protocol == 1:
        return f"{_CAUSE} Only protocol 2 works, so remove the setting `task_protocol`."
    calls = [(entry.get("task"), entry.get("options") or {}) for entry in app.conf.beat_schedule.values()]
    if scheduler != beat.STORED_SCHEDULER or not calls:  # any task may get a schedule
        calls += [(task.name, {}) for task in internals.own_tasks(app)]
    content_types = {serialization.registry.name_to_type.get(_serializer(app, *call)) for call in calls}
    if content_types == {PICKLE}:
        return f"{_CAUSE} Its tasks use pickle. Use `json`, and {REGISTER_TYPES}."
    return None


def _serializer(app: Any, name: str, options: dict[str, Any]) -> str:
    """The serializer with which beat sends the task *name*. Only a task of another application follows its route."""
    if (task := app.tasks.get(name)) is not None:
        options = {**internals.options_of(task), **options}
    elif app.conf.task_routes and "serializer" not in options:
        return ""  # a router may choose any
    return str(options.get("serializer") or app.conf.task_serializer)
