"""Estimates when a job will run, from the jobs ahead of it and from the runs of the last minutes.

    work before the job   /  slots that it gets   =  its wait  -->  a range for its start
    run times of its kind                                      -->  a range for its end

The slots that a job gets are all slots, without those that other queues and earlier priorities keep busy. They are at
least the slots that its own lane has lately used.

Always true: an answer is a range, or the reason why there is none. The ranges are meant to be right nine times in ten.

Elsewhere: the facts (features/forecast/queries.py); the function for programs (features/forecast/api.py).
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Final

from supervisor.model.forecast import Forecast, Range
from supervisor.runtime.formatting import length

_WAKE_S: Final = 2.0  # for notifications, polls and claims
_EARLY: Final = 0.7
_LATE: Final = 1.6
_GAPS: Final = 1.5  # a dead worker is replaced, and its jobs run again
_LEAST_SHARE: Final = 0.1
_FEW: Final = 5
_LONG: Final = 2.0  # a few runs do not show the longest one


@dataclass(frozen=True, slots=True)
class Load:
    """The runs of one kind in one lane that ended lately: how many, and how long they took together."""

    queue: str
    priority: int
    kind: str
    runs: int
    took_s: float


@dataclass(frozen=True, slots=True)
class ForecastFacts:
    """What a forecast needs. Times are seconds since 1970.

    Attributes:
        waits_for: The gate or the step that the job waits for.
        held: Why its queue starts no jobs.
        before: How many jobs of each kind start before it.
        uncounted: Whether there are more than these.
        slots: How many jobs the running services can run at a time.
        most_running: The queue's max_running.
        rate: How many jobs of the queue may start in a second.
        seen_s: The time that `load` covers.
        runs_s: Evenly spaced quantiles of its kind's run times, the shortest first. Empty: none has ended lately.
        runs: How many runs `runs_s` is based on.
    """

    now: float
    status: str
    queue: str
    priority: int
    kind: str
    run_at: float = 0.0
    started_at: float | None = None
    finished_at: float | None = None
    waits_for: str | None = None
    held: str | None = None
    before: dict[str, int] = field(default_factory=dict)
    uncounted: bool = False
    slots: int = 0
    most_running: int | None = None
    rate: float | None = None
    seen_s: float = 0.0
    load: Sequence[Load] = ()
    runs_s: Sequence[float] = ()
    runs: int = 0


def forecast(facts: ForecastFacts) -> Forecast:
    """Estimate when the job of these *facts* will run."""
    if facts.status == "running" and facts.started_at is not None:
        return _running(facts, facts.started_at)
    if facts.status != "queued":
        start = None if facts.started_at is None else _range(facts.started_at, facts.started_at)
        end = None if facts.finished_at is None else _range(facts.finished_at, facts.finished_at)
        return Forecast(start, end, None if start and end else f"the job is {facts.status}")
    if (reason := _held(facts)) is not None:
        return Forecast(unknown=reason)
    early_s, late_s = _wait(facts)
    start = _range(facts.now + early_s, facts.now + late_s)
    if not facts.runs_s:
        return Forecast(start, None, f"no job of kind {facts.kind} has finished recently")
    return Forecast(start, _range(facts.now + early_s + facts.runs_s[0], facts.now + late_s + _longest(facts)))


def _held(facts: ForecastFacts) -> str | None:
    """Why it cannot be known when the job starts."""
    if facts.waits_for is not None:
        return f"the job waits for {facts.waits_for}"
    if facts.held is not None:
        return facts.held
    if not facts.slots:
        return "no supervisor is running"
    if facts.uncounted:
        return f"more than {sum(facts.before.values()):,} jobs are ahead of it"
    if facts.before and not facts.load:
        return "no job has finished recently, so the run time of the jobs ahead of it is unknown"
    return None


def _wait(facts: ForecastFacts) -> tuple[float, float]:
    """The shortest and the longest time from now until the job starts."""
    runs = sum(one.runs for one in facts.load)
    mean_s = sum(one.took_s for one in facts.load) / runs if runs else 0.0
    by_kind: dict[str, tuple[int, float]] = {}
    for one in facts.load:
        count, took_s = by_kind.get(one.kind, (0, 0.0))
        by_kind[one.kind] = count + one.runs, took_s + one.took_s
    means = {kind: took_s / count for kind, (count, took_s) in by_kind.items()}
    work_s = sum(count * means.get(kind, mean_s) for kind, count in facts.before.items())

    others = sum(one.took_s for one in facts.load if _goes_first(one, facts)) / max(facts.seen_s, 1.0)
    mine = sum(one.took_s for one in facts.load if not _goes_first(one, facts)) / max(facts.seen_s, 1.0)
    free = max(facts.slots - others, min(mine, facts.slots), _LEAST_SHARE * facts.slots)
    most = min(free, facts.most_running or free)
    all_s = work_s / min(facts.slots, facts.most_running or facts.slots)  # if no others come
    early_s, late_s = _EARLY * all_s, _LATE * work_s / most
    if facts.rate:
        paced_s = sum(facts.before.values()) / facts.rate
        early_s, late_s = max(early_s, _EARLY * paced_s), max(late_s, _LATE * paced_s)
    busy = (others + mine) / facts.slots  # if all slots are busy, the first one must become free
    late_s += _WAKE_S + _GAPS * busy * max(means.values(), default=0.0)
    due_s = max(0.0, facts.run_at - facts.now)
    return max(due_s, early_s), max(due_s + _WAKE_S, late_s)


def _goes_first(one: Load, facts: ForecastFacts) -> bool:
    return one.queue != facts.queue or one.priority < facts.priority


def _running(facts: ForecastFacts, started_at: float) -> Forecast:
    start = _range(started_at, started_at)
    ran_s = facts.now - started_at
    longer = [took_s for took_s in facts.runs_s if took_s > ran_s]
    if not longer:
        if not facts.runs:
            return Forecast(start, None, "no job of this kind has finished recently")
        return Forecast(start, None, "it has already run longer than any recent job of its kind")
    return Forecast(start, _range(max(facts.now, started_at + longer[0]), started_at + _longest(facts)))


def _longest(facts: ForecastFacts) -> float:
    return facts.runs_s[-1] * (_LONG if facts.runs < _FEW else 1.0) + _WAKE_S


def _range(earliest: float, latest: float) -> Range:
    return Range(datetime.fromtimestamp(earliest, UTC), datetime.fromtimestamp(latest, UTC))


def words(found: Forecast, now: datetime) -> str:
    """A forecast of a job that has not ended, as text."""
    parts = []
    for word, one in (("starts", found.start), ("finishes", found.end)):
        if one is not None and one.latest > now:
            first, last = (max(0.0, (at - now).total_seconds()) for at in one)
            parts.append(
                f"{word} within {length(last)}" if first < 1 else f"{word} in {length(first)} to {length(last)}"
            )
    if found.unknown:
        parts.append(f"{'no estimate of when it finishes' if found.start else 'no estimate'}: {found.unknown}")
    return "; ".join(parts)
