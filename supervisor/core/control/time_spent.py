"""Divides a job's lifetime into periods by activity, such as queued, running or sleeping.

Always true: the periods cover the time from the enqueue until the job finished, or until now, without gaps or overlaps.
Time that the database has no record of is `unknown`.

Elsewhere: the events (story.py); drawing the periods (dashboard/time_bars.py).
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Final, NamedTuple

from supervisor.core.control.handler_steps import HandlerStep
from supervisor.core.runtime.formatting import format_duration

ACTIVITIES: Final = {
    "ended": "dead or cancelled",
    "provider": "waiting for a dependency",
    "retry": "waiting for the next attempt",
    "step": "in steps",
    "tries": "in steps that failed, including backoff",
    "jobs": "waiting for child jobs",
    "signal": "waiting for a signal",
    "message": "waiting for a message",
    "sleep": "sleeping",
    "failed": "in runs that did not succeed",
    "run": "running",
    "queue": "waiting in its queue",
    "held": "scheduled, blocked or queued",  # after a failed run, the first due time is not known
    "before": "before its first step",
    "unknown": "not recorded",
}
"""The label of each activity. If several overlap, the first in this list wins."""


@dataclass(frozen=True, slots=True)
class Period:
    """A time span during which a job did one thing.

    Attributes:
        activity: One of step, tries (a step with failed attempts), run, failed (a run that did not succeed), ended
            (dead or cancelled, until a retry), before (before the first step) and unknown. Or one of the waits: sleep,
            signal, message, jobs, provider (an unavailable dependency), retry, queue and held (not yet due, or
            blocked).
        began, ended: The start and end of the period, by the database's clock.
    """

    activity: str
    began: datetime
    ended: datetime

    @property
    def seconds(self) -> float:
        """The duration in seconds."""
        return (self.ended - self.began).total_seconds()


class RecordedRun(NamedTuple):
    """A recorded run. *number* counts the job's claims, and *end* is the run's outcome."""

    number: int
    began: datetime | None
    ended: datetime
    end: str


def step_period(step: HandlerStep, until: datetime) -> Period | None:
    """The period of *step*, if it is known. A step in progress lasts until *until*."""
    ended = step.ended_at or (until if step.state in ("waits", "runs") else None)
    if step.began_at is None or ended is None:
        return None
    work = "tries" if step.failures or step.state == "failed" else "step"
    return Period(step.kind if step.kind in ("sleep", "signal", "message", "jobs") else work, step.began_at, ended)


def between_runs(
    row: Mapping[str, Any], runs: Sequence[RecordedRun], steps: Sequence[HandlerStep], until: datetime
) -> Iterator[Period]:
    """The periods before and between the runs of the job in *row*, as far as they are known."""
    created, last_claim = row["created_at"], row["claims"]
    starts = {run.number: run.began for run in runs if run.began}
    if row["status"] not in ("running", "done"):
        starts[last_claim + 1] = until
    for run in runs:
        if run.number == last_claim and row["status"] == "dead" and row["reason"] != "deadline":
            # No attempt was to follow.
            yield Period("failed", run.ended, until)
        elif next_start := starts.get(run.number + 1):
            yield Period("provider" if run.end == "unavailable" else "retry", run.ended, next_start)
    latest_run = max(starts, default=0)
    if start := starts.get(latest_run):  # run_at belongs to the latest start only
        due = min(row["run_at"], start)
        if latest_run == 1 or (due > created and row["finished_at"] is None) or row["status"] == "done":
            yield Period("queue", max([due, *(run.ended for run in runs if run.number < latest_run)]), start)
        if latest_run == 1:
            yield Period("held", created, due)
    if latest_run > 1 and (first_start := starts.get(1)):
        yield Period("held", created, first_start)
    if steps and row["steps"][0].get("steps_all", 0) <= len(steps):
        yield Period("before", created, min(step.began_at or until for step in steps))


def divide_time(known_periods: Iterable[Period], began: datetime, ended: datetime) -> tuple[Period, ...]:
    """Divide the time from *began* to *ended* into consecutive periods, using the overlapping *known_periods*."""
    changes: list[tuple[datetime, str, int]] = []
    for period in (Period("unknown", began, ended), *known_periods):
        if (start := max(period.began, began)) < (end := min(period.ended, ended)):
            changes += [(start, period.activity, 1), (end, period.activity, -1)]
    periods: list[Period] = []
    active: Counter[str] = Counter()
    for at, changed_activity, delta in sorted(changes):
        if at > began:
            activity = next(name for name in ACTIVITIES if active[name])
            if periods and periods[-1].activity == activity:
                began = periods.pop().began
            periods.append(Period(activity, began, at))
            began = at
        active[changed_activity] += delta
    return tuple(periods)


def totals_by_activity(periods: Sequence[Period]) -> dict[str, str]:
    """The formatted total of each activity, longest first. Totals below both 50 ms and 1% are omitted."""
    seconds: dict[str, float] = {}
    for period in periods:
        seconds[period.activity] = seconds.get(period.activity, 0.0) + period.seconds
    min_shown_s = min(0.05, sum(seconds.values()) / 100)
    longest_first = sorted(seconds.items(), key=lambda pair: -pair[1])
    return {
        name: f"{format_precise_duration(total)} {ACTIVITIES[name]}"
        for name, total in longest_first
        if total >= min_shown_s
    }


def format_precise_duration(seconds: float) -> str:
    """A duration, in milliseconds if it is below a second."""
    return f"{max(seconds, 0) * 1000:.0f} ms" if seconds < 1 else format_duration(seconds)
