"""Tells `supervisor schedules skip` when the entries of `beat_schedule` are due. The database has only their last runs.

Elsewhere: the scheduler that stores those (beat.py); skipping (core/features/cron/skipping.py).
"""

from datetime import UTC, datetime, timedelta
from functools import cache
from typing import Any

from celery.beat import Scheduler
from celery.schedules import schedule

from supervisor.celery.beat import in_zone, last_run_key
from supervisor.celery.handlers import application
from supervisor.core.features.cron.skipping import BeatTiming


def timing(key: str, last_run: datetime, until: datetime) -> BeatTiming | None:
    """A `BeatTimings` for the application that this process has loaded."""
    if (app := application()) is None:
        return None
    if (entry := _entries(app).get(key)) is None or entry.schedule is None:
        return None
    try:
        return _timing(entry.task, entry.schedule, last_run, until)
    except NotImplementedError:  # a class of the application's own needs only `is_due`
        return None


@cache
def _entries(app: Any) -> dict[str, Any]:
    """The entries that StoredScheduler has, by their keys. That class itself would write to the database."""
    scheduler = Scheduler(app, lazy=True)
    scheduler.merge_inplace(app.conf.beat_schedule or {})
    if app.conf.result_backend:
        scheduler.install_default_entries(scheduler.schedule)
    return {last_run_key(app, name): entry for name, entry in scheduler.schedule.items()}


def _timing(task: str, timetable: Any, last_run: datetime, until: datetime) -> BeatTiming:
    now = timetable.now()
    # A clock without a zone, such as `datetime.now`, differs from UTC by whole minutes.
    offset = timedelta(minutes=round((now.replace(tzinfo=UTC) - datetime.now(UTC)).total_seconds() / 60))

    def as_utc(moment: datetime) -> datetime:
        return moment.astimezone(UTC) if moment.tzinfo else moment.replace(tzinfo=UTC) - offset

    def as_on_clock(moment: datetime) -> datetime:
        return in_zone(moment, now) if now.tzinfo else (moment + offset).replace(tzinfo=None)

    def due_after(run: datetime) -> datetime:
        # Read the clock after Celery has, so that the sum is never a moment too early.
        remaining: timedelta = timetable.remaining_estimate(as_on_clock(run))
        due = as_utc(timetable.now()) + remaining
        return due if is_interval else due.replace(microsecond=0)

    is_interval = isinstance(timetable, schedule) and timetable.run_every > timedelta()
    last_run, new_last_run = as_utc(last_run), until
    if is_interval:  # it counts from its last run, so keep its rhythm
        new_last_run = until - (until - last_run) % timetable.run_every
        if due_after(new_last_run) <= until:  # `relative` rounds the time down
            new_last_run += timetable.run_every
    return BeatTiming(task, due_after(last_run), as_on_clock(new_last_run), due_after(new_last_run))
