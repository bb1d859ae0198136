"""The simulated time of `drain(ahead=..., schedules=...)`: it jumps from one event to the next.

An event is a schedule's tick, the due time of a job, or the end of a workflow's wait. The caller runs all due jobs
between two jumps, so each job sees the effects of everything that was due before it.

Always true: no schedule's row is changed, and a tick whose job is known does not fire again.

Elsewhere: running the jobs (due_jobs.py); the statements (core/db/queries/testing.py).
"""

import json
import math
from collections.abc import Collection, Iterable
from datetime import UTC, datetime
from typing import Any, NamedTuple

from supervisor.core.adapters.operation import Operation
from supervisor.core.db.queries import testing as testing_sql
from supervisor.core.features.cron import queries as schedules_sql
from supervisor.core.features.cron.timetable import Timetable
from supervisor.core.model.django_task import DjangoTask
from supervisor.core.model.handler import Handler, registry
from supervisor.core.runtime import encryption, mocked_clock
from supervisor.errors import InvalidJob

type ScheduleChoice = bool | str | Handler[...] | DjangoTask[...] | Iterable[str | Handler[...] | DjangoTask[...]]


class _Active(NamedTuple):
    """A schedule that fires. *entry* is its handler's definition, or None if it was added at run time."""

    name: str
    kind: str
    cron: str
    tz: str
    entry: dict[str, Any] | None


def chosen_names(choice: ScheduleChoice) -> frozenset[str] | None:
    """The names and kinds of the schedules to fire. None means all. Raises InvalidJob."""
    if isinstance(choice, bool):
        return None if choice else frozenset()
    members = choice if isinstance(choice, Iterable) and not isinstance(choice, str) else [choice]
    handlers = [member._as_handler() if isinstance(member, DjangoTask) else member for member in members]
    names = [getattr(member, "kind", member) for member in handlers]
    if not all(isinstance(name, str) for name in names):
        raise InvalidJob("schedules", "must be True, or a list of handlers, kinds and names of schedules")
    return frozenset(map(str, names))


class Timeline:
    """The next *ahead_s* seconds. Times are seconds since 1970.

    Args:
        names: The result of `chosen_names`.
        limit: The maximum number of ticks.
    """

    def __init__(
        self, schema: str, queue: str | None, ahead_s: float, names: frozenset[str] | None, limit: int
    ) -> None:
        self._schema, self._queue, self._ahead_s, self._names, self._limit = schema, queue, ahead_s, names, limit
        self._now = self._end = 0.0
        self._offset_s = 0.0  # how far a mocked clock is ahead of the database's
        self._tick_count = 0
        self._unmatched = set(names or ()) - registry().keys()
        self._simulated_due: dict[tuple[int, float], float] = {}  # by the job's id and its due time in the database

    def start(self) -> Operation[None]:
        """Begin at the time of the database's clock, or of a mocked one."""
        clock, jobs = yield from testing_sql.later_jobs(self._schema, self._ahead_s, self._queue)
        self._now = mocked_clock.now() or clock
        self._offset_s = self._now - clock
        self._end = self._now + self._ahead_s
        self._simulated_due = {job: job[1] + self._offset_s for job in jobs}

    def advance(self, ran_ids: Collection[int]) -> Operation[bool]:
        """Jump to the next event, and make its jobs due. Return False if none is left.

        The jobs *ran_ids* keep their due times, so that a failed job is not retried.
        """
        clock, jobs = yield from testing_sql.later_jobs(self._schema, self._ahead_s, self._queue)
        self._simulated_due = {
            job: self._simulated_due.get(job, self._now + job[1] - clock) for job in jobs if job[0] not in ran_ids
        }
        wait_s = yield from testing_sql.next_wait(self._schema, self._queue)
        ticks = [(schedule, self._next_tick(schedule)) for schedule in (yield from self._active_schedules())]
        wait_ends = math.inf if wait_s is None else self._now + wait_s
        event = min([wait_ends, *self._simulated_due.values(), *(tick for _, tick in ticks)])
        if event > self._end:
            return False
        yield from testing_sql.shorten_waits(self._schema, event - self._now, self._queue)
        self._now = event
        if due := [job for job, due_at in self._simulated_due.items() if due_at <= event]:
            yield from testing_sql.make_due(self._schema, [job_id for job_id, _ in due], self._ahead_s)
            self._simulated_due |= dict.fromkeys(due, math.inf)
        for schedule in (schedule for schedule, tick in ticks if tick == event):
            yield from self._fire(schedule)
        return True

    def check_names(self) -> None:
        """Raise InvalidJob if a chosen name has matched nothing."""
        if self._unmatched:
            raise InvalidJob(
                "schedules", f"has {min(self._unmatched)!r}, but no schedule or imported handler has that name"
            )

    def _next_tick(self, schedule: _Active) -> float:
        tick = Timetable(schedule.cron, schedule.tz).after(datetime.fromtimestamp(math.floor(self._now), UTC))
        return math.inf if tick is None else tick.timestamp()

    def _active_schedules(self) -> Operation[list[_Active]]:
        """Read the chosen schedules anew, because a job may have added, changed or removed one."""
        stored = {row.name: row for row in (yield from schedules_sql.entries(self._schema))}
        found = {
            row.name: _Active(row.name, row.kind, row.cron, row.tz, None) for row in stored.values() if row.added_at
        }
        for entry in (entry for handler in registry().values() for entry in handler.entries):
            row = stored.get(entry.name)
            cron = row.cron if row and row.cron != row.defined_cron else entry.cron
            tz = row.tz if row and row.tz != row.defined_tz else entry.tz
            found.setdefault(entry.name, _Active(entry.name, entry.kind, cron, tz, schedules_sql.entry_document(entry)))
        self._unmatched -= {*found, *(schedule.kind for schedule in found.values())}
        return [
            schedule
            for name, schedule in sorted(found.items())
            if (self._names is None or self._names & {name, schedule.kind})
            and not (name in stored and stored[name].paused_at)
        ]

    def _fire(self, schedule: _Active) -> Operation[None]:
        self._tick_count += 1
        if self._tick_count > self._limit:
            raise AssertionError(
                f"the schedules have more than {self._limit} runs within this time, such as those of "
                f"{schedule.name!r}: choose some with schedules=[...], or raise limit=..."
            )
        handler = registry().get(schedule.kind)
        declared = None if handler is None or schedule.entry is not None else handler.declared
        if declared and encryption.keyring() is not None:  # the database cannot fill in templates then
            declared = {option: value for option, value in declared.items() if "{" not in json.dumps(value)}
        yield from testing_sql.fire_tick(
            self._schema,
            schedule.name,
            schedule.kind,
            self._now,
            offset_s=self._offset_s,
            entry=schedule.entry,
            declared=declared,
            queue=self._queue,
        )
