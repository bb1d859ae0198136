"""Finds stuck jobs: those that run far longer than their kind usually does, without showing progress.

The dashboard, the doctor and the metrics all use this one rule. Nothing is done to a stuck job.

Elsewhere: which jobs run (service/parent/reporting/running_jobs.py); the run times of each kind (run_stats.py).
"""

import json
from collections.abc import Iterable
from itertools import accumulate, pairwise
from typing import Any, Final, NamedTuple

from psycopg import AsyncConnection, Connection

from supervisor.core.db.fetch import FetchedRow, rows, rows_sync
from supervisor.core.db.queries.depths import PLANS
from supervisor.core.metrics.counters import RUN_SECONDS
from supervisor.core.runtime.formatting import format_duration

_MIN_SILENCE_S: Final = 60.0
_USUAL_TIME_FACTOR: Final = 3
_WITHOUT_HISTORY_S: Final = 300.0
PARAMETERS: Final[dict[str, Any]] = {"least_s": _MIN_SILENCE_S, "most": 2_000}
"""The parameters of the statement silent_jobs."""


class StuckJob(NamedTuple):
    """A running job that seems to be stuck.

    Attributes:
        running_s: How many seconds ago its run began.
        silent_s: How many seconds ago it last showed progress, or began.
        usual_s: Nearly all successful runs of its kind in its queue end within so many seconds. None if there are none.
    """

    id: int
    kind: str
    queue: str
    running_s: float
    silent_s: float
    usual_s: float | None

    @property
    def words(self) -> str:
        """Why it seems to be stuck, to follow the job's name in a sentence."""
        usual = "no successful run of its kind is recorded in its queue"
        if self.usual_s is not None:
            usual = f"its kind usually finishes within {format_duration(max(1.0, self.usual_s)).replace('.0 s', ' s')}"
        return f"has shown no progress for {format_duration(self.silent_s)}; {usual}"


def stuck_jobs(conn: Connection, schema: str) -> list[StuckJob]:
    """The stuck jobs. The one that has been silent for longest comes first."""
    with conn.transaction():
        conn.execute(PLANS)  # makes the planner use index scans
        return from_rows(rows_sync(conn, schema, "silent_jobs", **PARAMETERS))


async def stuck_jobs_async(conn: AsyncConnection, schema: str) -> list[StuckJob]:
    """Do what `stuck_jobs` does, on an async connection."""
    async with conn.transaction():
        await conn.execute(PLANS)
        return from_rows(await rows(conn, schema, "silent_jobs", **PARAMETERS))


def from_rows(silent_rows: Iterable[FetchedRow]) -> list[StuckJob]:
    """The stuck jobs among the rows of the statement silent_jobs."""
    stuck = []
    for *columns, timeout_s, has_steps, history in silent_rows:
        job = StuckJob._make((*columns, _usual_s([_Period(*row) for row in json.loads(history or "[]")], has_steps)))
        if job.silent_s > (
            _USUAL_TIME_FACTOR * job.usual_s if job.usual_s else max(_WITHOUT_HISTORY_S, timeout_s or 0.0)
        ):
            stuck.append(job)
    return stuck


class _Period(NamedTuple):
    """The runs of a kind in one period: their seconds, their number in each bucket, and how many are done or failed."""

    seconds: float
    buckets: list[int]
    done: int
    failed: int

    @property
    def other_runs(self) -> int:
        """How many runs were cancelled, or have ended in a wait or a snooze. The statistics do not say which."""
        return max(0, sum(self.buckets) - self.done - self.failed)

    def successful(self, *, with_other_runs: bool) -> list[int]:
        """Estimate the buckets of the successful runs. Only their count is known, so assume they were the fastest."""
        successes = self.done + (self.other_runs if with_other_runs else 0)
        cumulative = [*accumulate(self.buckets)]
        fastest_runs = next((runs for runs in cumulative if runs >= successes), successes)
        if 0 < successes < fastest_runs <= cumulative[-1] - successes:
            # Some runs have failed fast, so the successes may be the slow ones.
            return self.buckets
        return [min(after, successes) - min(before, successes) for before, after in pairwise([0, *cumulative])]


def _usual_s(periods: list[_Period], has_steps: bool) -> float | None:
    """An upper bound of the times of successful runs. The slowest 1% are left out, because they may have hung too."""
    # A workflow that waits has at least one run in `other_runs` for each run that is done.
    waits = has_steps and sum(period.other_runs for period in periods) >= sum(period.done for period in periods) > 0
    buckets = [
        sum(bucket) for bucket in zip(*(period.successful(with_other_runs=waits) for period in periods), strict=True)
    ]
    if not (runs := sum(buckets)):
        return None
    ordinary_runs = runs - (max(1, runs // 100) if runs >= 10 else 0)
    for bound, cumulative in zip(RUN_SECONDS, accumulate(buckets), strict=False):
        if cumulative >= ordinary_runs:
            return bound
    # The last bucket has no upper bound. This is at least the mean of its runs.
    return sum(period.seconds for period in periods) / sum(period.buckets[-1] for period in periods)
