"""Finds the runs that schedules have due up to a time, and skips them. After a restore, those runs have happened.

    find_due --> DueRuns, for a preview --> skip_due

Always true: no run up to that time fires afterwards. Later runs stay missed runs, for which the schedule's `missed`
decides. Skipping twice does no harm.

Celery's stored scheduler records only when each entry has last run. If the caller cannot tell an entry's timing, the
entry counts as having run at that time. That is exact for a crontab, but starts an interval anew.

Elsewhere: the command (cli/schedule_skip.py); Celery's timing (celery/beat_skipping.py); the writes (sql/skipping.sql).
"""

import json
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from functools import lru_cache
from itertools import batched
from typing import Any, Final, NamedTuple

from supervisor.core.features.cron import queries as schedules_sql
from supervisor.core.features.cron.timetable import cached_timetable
from supervisor.core.runtime import encryption
from supervisor.errors import InvalidSchedule
lazy from supervisor.core.model.connections import SyncConn

_BATCH_SIZE: Final = 1000


class DueRuns(NamedTuple):
    """The runs of one schedule up to a time. A field is None if it is unknown.

    Attributes:
        scheduler: `supervisor` or `celery`.
        runs: How many there are; at least so many, unless *is_count_exact*.
        first, last: The scheduled times of the first and the last of them.
        next: The first scheduled time that is not skipped.
        problem: Why the scheduled times cannot be computed here.
    """

    name: str
    scheduler: str
    kind: str | None = None
    runs: int | None = None
    is_count_exact: bool = False
    first: datetime | None = None
    last: datetime | None = None
    next: datetime | None = None
    problem: str | None = None


class Skip(NamedTuple):
    """Due runs, and the element of `p_skips` that skips them."""

    due: DueRuns
    change: dict[str, Any]


class BeatTiming(NamedTuple):
    """When a Celery entry is first due, and the last run to record so that it is next due at *next*."""

    task: str
    first: datetime
    last_run: datetime
    next: datetime


type BeatTimings = Callable[[str, datetime, datetime], BeatTiming | None]
"""Takes an entry's key, its last run and the time up to which runs are skipped. None: the timing is unknown."""


def find_due(conn: SyncConn, schema: str, until: datetime, prefix: str, beat_timings: BeatTimings) -> list[Skip]:
    """The schedules whose names start with *prefix* and that have runs due up to *until*. Raises CannotDecrypt."""
    skips = [_schedule_skip(entry, until) for entry in schedules_sql.pending_schedules(conn, schema, until, prefix)]
    skips += [
        _beat_skip(key, text, until, beat_timings) for key, text in schedules_sql.beat_last_runs(conn, schema, prefix)
    ]
    return [skip for skip in skips if skip is not None]


def skip_due(conn: SyncConn, schema: str, until: datetime, skips: Sequence[Skip]) -> list[DueRuns]:
    """Apply *skips*, and return those that took effect. The schedules of the others have changed since `find_due`."""
    skipped: list[DueRuns] = []
    for scheduler in ("supervisor", "celery"):
        own = [skip for skip in skips if skip.due.scheduler == scheduler]
        for batch in batched(own, _BATCH_SIZE, strict=False):
            changes = [skip.change for skip in batch]
            if scheduler == "celery":
                names = schedules_sql.skip_beat_runs(conn, schema, changes)
            else:
                names = schedules_sql.skip_ticks(conn, schema, changes, until)
            skipped += [skip.due for skip in batch if skip.due.name in names]
    return skipped


def _schedule_skip(entry: schedules_sql.PendingSchedule, until: datetime) -> Skip | None:
    try:
        first = entry.next_at or cached_timetable(entry.cron, entry.tz).after(entry.plan_from or until)
        if first is None or first > until:
            return None
        due = _count(entry.cron, entry.tz, first.astimezone(UTC), until)._replace(name=entry.name, kind=entry.kind)
    except InvalidSchedule as error:  # the supervisors may know a time zone that this machine lacks
        due = DueRuns(entry.name, "supervisor", entry.kind, first=entry.next_at, problem=str(error))
    change = {"revision": entry.revision, "at": entry.next_at, "ticks": due.runs, "following": due.next}
    return Skip(due, {"name": entry.name, **change})


@lru_cache(1000)  # thousands of schedules may share their times
def _count(cron: str, zone: str, first: datetime, until: datetime) -> DueRuns:
    ticks = cached_timetable(cron, zone).due(first, until, 1)
    runs, last = ticks.skipped + len(ticks.to_fire), max(ticks.to_fire, default=None)
    return DueRuns("", "supervisor", None, runs, ticks.is_count_exact, first, last, ticks.next)


def _beat_skip(key: str, text: str, until: datetime, beat_timings: BeatTimings) -> Skip | None:
    plaintext = encryption.unseal(text)
    last_run = datetime.fromisoformat(json.loads(plaintext))
    if (timing := beat_timings(key, last_run, until)) is not None:
        if timing.first > until:
            return None
        due, new_last_run = DueRuns(key, "celery", timing.task, first=timing.first, next=timing.next), timing.last_run
    else:
        # A time without a zone comes from a `nowfun` such as `datetime.now`.
        new_last_run = until if last_run.tzinfo else until.astimezone().replace(tzinfo=None)
        if last_run >= new_last_run:
            return None
        due = DueRuns(key, "celery", problem="its timing is unknown")
    value = json.dumps(new_last_run.isoformat())
    if plaintext != text and (keyring := encryption.keyring()) is not None:
        value = keyring.seal(value, json.loads(text)["key_id"])  # the supervisors may lack this shell's first key
    return Skip(due, {"name": key, "old": text, "new": value})
