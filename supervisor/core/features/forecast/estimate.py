"""Estimates when a job will run, from the jobs ahead of it and from recent run times.

    work ahead of the job  /  available slots  =  its wait  -->  a range for its start
    run times of its kind                                   -->  a range for its end

The available slots are those of the supervisors that serve its queue, minus those kept busy by other queues and more
urgent priorities, but at least as many as the job's own lane has recently used. Some kinds can use fewer slots, or
share one in a batch. If the job's kind has a backlog that moves more slowly than all this suggests, the range is
extended to match.

Always true: the result is a range, or the reason why there is none. The ranges aim to be right nine times out of ten.

Elsewhere: reading the input (queries.py); the public function (api.py).
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Final, NamedTuple

from supervisor.core.model.forecast import Forecast, Range
from supervisor.core.runtime.formatting import format_duration

_WAKE_S: Final = 2.0  # for notifications, polls and claims
_EARLY_FACTOR: Final = 0.7  # this and the next one widen an expected wait into a range
_LATE_FACTOR: Final = 1.6
_SLOT_WAIT_FACTOR: Final = 1.5  # allows for a dead worker being replaced and its jobs rerun
_MIN_SLOT_SHARE: Final = 0.1
_MIN_SAMPLE_SIZE: Final = 5
_SMALL_SAMPLE_FACTOR: Final = 2.0  # a small sample underestimates the longest run


@dataclass(frozen=True, slots=True)
class Load:
    """The number and total duration of the recent runs of one kind in one lane."""

    queue: str
    priority: int
    kind: str
    runs: int
    took_s: float
    latest: Sequence[tuple[float, float]] = ()
    """Descending shares of these runs, each with how long ago the latest such share began."""


class KindCapacity(NamedTuple):
    """So many *calls* of a kind run at once. Each has up to *batch* jobs, and needs *start_s* for its process."""

    calls: int
    batch: int = 1
    start_s: float = 0.0
    is_isolated: bool = False


@dataclass(frozen=True, slots=True)
class ForecastFacts:
    """The input of a forecast. Times are seconds since 1970.

    Attributes:
        waits_for: The gate or the step that the job waits for.
        held: Why the job cannot start, such as a paused queue.
        before: The number of jobs ahead of it, by kind.
        uncounted: Whether more jobs are ahead of it than were counted.
        slots: The total number of slots of the running supervisors that serve its queue.
        shares: For each queue, the share of its work that uses these slots, if not all of it does.
        most_running: The queue's max_running.
        rate: How many jobs of the queue may start in a second.
        seen_s: The period that `load` covers.
        runs_s: Evenly spaced quantiles of its kind's run times, ascending. Empty if there were no recent runs.
        runs: How many runs `runs_s` is based on.
        capacities: Of the kinds whose jobs do not simply use one slot each.
        is_paced: Whether pacing holds jobs, so that other kinds may pass them.
        backlog_s: For how long jobs of its own kind have been waiting ahead of it.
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
    capacities: dict[str, KindCapacity] = field(default_factory=dict)
    is_paced: bool = False
    backlog_s: float = 0.0
    shares: dict[str, float] = field(default_factory=dict)


def forecast(facts: ForecastFacts) -> Forecast:
    """Estimate when the job of these *facts* will run."""
    if facts.status == "running" and facts.started_at is not None:
        return _forecast_running(facts, facts.started_at)
    if facts.status != "queued":
        start = None if facts.started_at is None else _range(facts.started_at, facts.started_at)
        end = None if facts.finished_at is None else _range(facts.finished_at, facts.finished_at)
        return Forecast(start, end, None if start and end else f"the job is {facts.status}")
    if (reason := _no_estimate_reason(facts)) is not None:
        return Forecast(unknown=reason)
    early_s, late_s = _wait_range(facts)
    start = _range(facts.now + early_s, facts.now + late_s)
    if not facts.runs_s:
        return Forecast(start, None, f"no job of kind {facts.kind} has finished recently")
    return Forecast(start, _range(facts.now + early_s + facts.runs_s[0], facts.now + late_s + _longest_run_s(facts)))


def _no_estimate_reason(facts: ForecastFacts) -> str | None:
    """The reason why the job's start cannot be estimated, or None."""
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


def _wait_range(facts: ForecastFacts) -> tuple[float, float]:
    """The shortest and the longest time from now until the job starts."""
    runs = sum(load.runs for load in facts.load)
    mean_s = sum(load.took_s for load in facts.load) / runs if runs else 0.0
    by_kind: dict[str, tuple[int, float]] = {}
    for load in facts.load:
        count, took_s = by_kind.get(load.kind, (0, 0.0))
        by_kind[load.kind] = count + load.runs, took_s + load.took_s
    mean_s_by_kind = {kind: took_s / count for kind, (count, took_s) in by_kind.items()}

    shared = [(load, share) for load in facts.load if (share := facts.shares.get(load.queue, 1.0))]
    other_s = sum(share * load.took_s for load, share in shared if _is_competing_load(load, facts))
    other_slots = other_s / max(facts.seen_s, 1.0)
    own_slots = sum(load.took_s for load in facts.load if not _is_competing_load(load, facts)) / max(facts.seen_s, 1.0)
    free_slots = max(facts.slots - other_slots, min(own_slots, facts.slots), _MIN_SLOT_SHARE * facts.slots)
    usable_slots = min(free_slots, facts.most_running or free_slots)
    all_slots = min(facts.slots, facts.most_running or facts.slots)  # if it had them to itself
    observed_s = _observed_wait(facts)
    early_s = 0.0
    late_s = 0.0
    for kind, count in facts.before.items():
        capacity = facts.capacities.get(kind, KindCapacity(facts.slots))
        is_own = kind == facts.kind
        work_s = count * mean_s_by_kind.get(kind, mean_s)
        calls = max(1, capacity.calls)
        is_at_limit = capacity.is_isolated and calls < all_slots
        if is_own or not (is_at_limit or facts.is_paced):  # otherwise the job may pass these
            early_s += _EARLY_FACTOR * work_s / capacity.batch / min(all_slots, calls)
        if is_own or not is_at_limit or (facts.kind in facts.capacities and facts.capacities[facts.kind].is_isolated):
            batch_size = capacity.batch if is_own and observed_s else 1  # recent batches may have been small
            startup_s = count / capacity.batch * capacity.start_s
            late_s += _LATE_FACTOR * work_s / batch_size / min(usable_slots, calls) + startup_s
    if observed_s > _EARLY_FACTOR * late_s:
        late_s = _LATE_FACTOR * observed_s
    if facts.rate:
        rate_limited_s = sum(facts.before.values()) / facts.rate
        early_s, late_s = max(early_s, _EARLY_FACTOR * rate_limited_s), max(late_s, _LATE_FACTOR * rate_limited_s)
    utilization = (other_slots + own_slots) / facts.slots  # if all slots are busy, the job must wait for one
    longest_s = max((mean_s_by_kind[load.kind] for load, _ in shared), default=0.0)
    late_s += _WAKE_S + _SLOT_WAIT_FACTOR * utilization * longest_s
    due_s = max(0.0, facts.run_at - facts.now)
    return max(due_s, early_s), max(due_s + _WAKE_S, late_s)


def _observed_wait(facts: ForecastFacts) -> float:
    """The wait at the rate at which the backlog of the job's kind has moved so far. 0 if too few runs show that."""
    rate = 0.0
    for load in facts.load:
        if (load.queue, load.kind) == (facts.queue, facts.kind) and load.priority <= facts.priority:
            share, age_s = next(((share, age_s) for share, age_s in load.latest if age_s <= facts.backlog_s), (0, 0))
            rate += share * load.runs / age_s if share * load.runs >= _MIN_SAMPLE_SIZE and age_s > 0 else 0.0
    return facts.before.get(facts.kind, 0) / rate if rate else 0.0


def _is_competing_load(load: Load, facts: ForecastFacts) -> bool:
    return load.queue != facts.queue or load.priority < facts.priority


def _forecast_running(facts: ForecastFacts, started_at: float) -> Forecast:
    start = _range(started_at, started_at)
    ran_s = facts.now - started_at
    longer_runs_s = [took_s for took_s in facts.runs_s if took_s > ran_s]
    if not longer_runs_s:
        if not facts.runs:
            return Forecast(start, None, "no job of this kind has finished recently")
        return Forecast(start, None, "it has already run longer than any recent job of its kind")
    return Forecast(start, _range(max(facts.now, started_at + longer_runs_s[0]), started_at + _longest_run_s(facts)))


def _longest_run_s(facts: ForecastFacts) -> float:
    return facts.runs_s[-1] * (_SMALL_SAMPLE_FACTOR if facts.runs < _MIN_SAMPLE_SIZE else 1.0) + _WAKE_S


def _range(earliest: float, latest: float) -> Range:
    return Range(datetime.fromtimestamp(earliest, UTC), datetime.fromtimestamp(latest, UTC))


def format_forecast(estimate: Forecast, now: datetime) -> str:
    """Format the forecast of an unfinished job as text."""
    parts = []
    for verb, expected in (("starts", estimate.start), ("finishes", estimate.end)):
        if expected is not None and expected.latest > now:
            first, last = (max(0.0, (at - now).total_seconds()) for at in expected)
            parts.append(
                f"{verb} within {format_duration(last)}"
                if first < 1
                else f"{verb} in {format_duration(first)} to {format_duration(last)}"
            )
    if estimate.unknown:
        parts.append(f"{'no estimate of when it finishes' if estimate.start else 'no estimate'}: {estimate.unknown}")
    return "; ".join(parts)
