"""Writes and reads the table `run_stats`: outcomes, run times and waiting times by queue and kind, for charts.

    supervisors --add--> a row per minute, per quarter of an hour and per six hours
                --sums, outcome_series--> the dashboard

The counts that alerts need go to the table `rare_event`, and all supervisors report the recent ones as gauges.
Prometheus sees no increase in a counter that first appears at 1, or that rises just before its process exits.

Always true: the number of rows depends on the pairs of queue and kind, never on the number of jobs. The buckets are
those of the metrics, so changing these needs a migration.

Elsewhere: what is added when (service/parent/reporting/throughput.py); how long rows stay (functions/090_history.sql).
"""

import json
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import accumulate
from math import inf
from typing import Any, Final, NamedTuple

from psycopg import AsyncConnection, Connection

from supervisor.core.db.fetch import execute, rows_sync
from supervisor.core.db.fetch import rows as fetch_rows
from supervisor.core.metrics.counters import RUN_SECONDS, WAIT_SECONDS

MINUTE_S: Final = 60
QUARTER_HOUR_S: Final = 900
SIX_HOURS_S: Final = 21_600
PERIODS_S: Final = (MINUTE_S, QUARTER_HOUR_S, SIX_HOURS_S)
ENDS: Final = ("done", "failed", "crashed", "dead")
_RUN_BOUNDS: Final = (*RUN_SECONDS, inf)
_WAIT_BOUNDS: Final = (*WAIT_SECONDS, inf)
_PER_SUPERVISOR_EVENTS: Final = ("crashes", "log_lines_dropped")
_MAX_DEAD_JOBS: Final = 2_000


@dataclass(frozen=True, slots=True)
class DurationHistogram:
    """A histogram of durations: their sum, and the count in each bucket, keyed by its upper bound in seconds."""

    total_s: float = 0.0
    buckets: Mapping[float, int] = field(default_factory=dict)

    @property
    def mean_s(self) -> float | None:
        """The mean duration. None if there is none."""
        count = sum(self.buckets.values())
        return self.total_s / count if count else None

    def percentile_bound_s(self, percent: int) -> float | None:
        """The lowest bound that *percent* of the durations do not exceed; it may be inf. None if there are none."""
        bounds = sorted(self.buckets)
        cumulative = list(accumulate(self.buckets[bound] for bound in bounds))
        for bound, count in zip(bounds, cumulative, strict=True):
            if count and 100 * count >= percent * cumulative[-1]:
                return bound
        return None

    def __add__(self, other: DurationHistogram) -> DurationHistogram:
        return DurationHistogram(self.total_s + other.total_s, _sum_counts(self.buckets, other.buckets))


@dataclass(frozen=True, slots=True)
class Stats:
    """The statistics of a set of runs: counts by outcome, run times and waiting times."""

    outcome_counts: Mapping[str, int] = field(default_factory=dict)
    run: DurationHistogram = DurationHistogram()
    wait: DurationHistogram = DurationHistogram()
    rare_events: Mapping[str, int] = field(default_factory=dict)
    """Counts for the table `rare_event`, which are written in the same transaction."""

    def __add__(self, other: Stats) -> Stats:
        return Stats(
            _sum_counts(self.outcome_counts, other.outcome_counts),
            self.run + other.run,
            self.wait + other.wait,
            _sum_counts(self.rare_events, other.rare_events),
        )


def _sum_counts(first: Mapping[Any, int], second: Mapping[Any, int]) -> dict[Any, int]:
    return {**first, **{key: first.get(key, 0) + count for key, count in second.items()}}


async def add(conn: AsyncConnection, schema: str, stats_by_key: Mapping[tuple[int, str, str], Stats]) -> None:
    """Add runs to the rows of every period. They are given by time (in seconds since 1970), queue and kind."""
    merged: dict[tuple[int, int, str, str], Stats] = defaultdict(Stats)
    for (at, queue, kind), stats in stats_by_key.items():
        if stats.run != DurationHistogram() or stats.wait != DurationHistogram() or stats.outcome_counts.keys() & ENDS:
            for period_s in PERIODS_S:
                merged[period_s, at - at % period_s, queue, kind] += stats
    rows = [
        {
            **dict(zip(("period_s", "at", "queue", "kind"), key, strict=True)),
            **{end: stats.outcome_counts.get(end, 0) for end in ENDS},
            "run_s": stats.run.total_s,
            "runs": [stats.run.buckets.get(bound, 0) for bound in _RUN_BOUNDS],
            "wait_s": stats.wait.total_s,
            "waits": [stats.wait.buckets.get(bound, 0) for bound in _WAIT_BOUNDS],
        }
        for key, stats in merged.items()
    ]
    if rows:
        await execute(conn, schema, "add_run_stats", rows=json.dumps(rows))


class StatsSelection(NamedTuple):
    """Which rows to read: `points` periods from `first` (in seconds since 1970) on. `by` is "queue" or "kind"."""

    period_s: int
    first: int
    points: int
    by: str
    queue: str | None = None
    kind: str | None = None


def sums(conn: Connection, schema: str, selection: StatsSelection) -> tuple[list[Stats], dict[str, Stats]]:
    """The runs of each period, the oldest first, and those of each queue or kind."""
    periods = [Stats()] * selection.points
    by_name = {}
    for at, name, *ends, run_s, runs, wait_s, waits in rows_sync(conn, schema, "run_sums", **selection._asdict()):
        stats = Stats(
            dict(zip(ENDS, ends, strict=True)),
            DurationHistogram(run_s, dict(zip(_RUN_BOUNDS, runs, strict=True))),
            DurationHistogram(wait_s, dict(zip(_WAIT_BOUNDS, waits, strict=True))),
        )
        if at is None:
            by_name[name] = stats
        else:
            periods[(at - selection.first) // selection.period_s] = stats
    return periods, by_name


def outcome_series(
    conn: Connection, schema: str, selection: StatsSelection, names: Sequence[str], *, bars: int
) -> dict[str, tuple[list[int], list[int]]]:
    """Count the done and the unsuccessful runs of each of *names* over time. *bars* must divide the period count."""
    series = {name: ([0] * bars, [0] * bars) for name in names}
    bar_s = selection.points // bars * selection.period_s
    for name, bar, done, unsuccessful in rows_sync(
        conn, schema, "run_lines", **selection._asdict(), names=[*names], bar_s=bar_s
    ):
        series[name][0][bar], series[name][1][bar] = done, unsuccessful
    return series


class RecentCount(NamedTuple):
    """How often an event has happened recently. *source* is a supervisor or a queue, *detail* a kind or a signal."""

    event: str
    source: str
    detail: str
    times: int


async def add_rare_events(
    conn: AsyncConnection, schema: str, supervisor: str, counts: Mapping[tuple[str, str], int]
) -> None:
    """Add the *counts* of one *supervisor*, which are given by event and detail."""
    rows = [
        {
            "event": event,
            "supervisor": supervisor if event in _PER_SUPERVISOR_EVENTS else "",
            "detail": detail,
            "n": count,
        }
        for (event, detail), count in counts.items()
    ]
    if rows:
        await execute(conn, schema, "add_rare_events", rows=json.dumps(rows))


async def recent_events(conn: AsyncConnection, schema: str) -> list[RecentCount]:
    """The recent counts of all supervisors, and the jobs that have died recently."""
    return [RecentCount(*row) for row in await fetch_rows(conn, schema, "recent_events", most=_MAX_DEAD_JOBS)]
