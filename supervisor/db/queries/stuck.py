"""Finds stuck jobs: those that run far longer than their kind usually does, without showing progress.

The dashboard, the doctor and the metrics all use this one rule. Nothing is done to a stuck job.

Elsewhere: which jobs run (parent/reporting/running_jobs.py); the run times of each kind (run_stats.py).
"""

import json
from collections.abc import Iterable
from itertools import accumulate, pairwise
from typing import Any, Final, NamedTuple

from psycopg import AsyncConnection, Connection

from supervisor.db.fetch import FetchedRow, rows, rows_sync
from supervisor.db.queries.depths import PLANS
from supervisor.metrics.counters import RUN_SECONDS
from supervisor.runtime.formatting import length

_LEAST_S: Final = 60.0
_TIMES_USUAL: Final = 3
_WITHOUT_HISTORY_S: Final = 300.0
PARAMETERS: Final[dict[str, Any]] = {"least_s": _LEAST_S, "most": 2_000}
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
            usual = f"its kind usually finishes within {length(max(1.0, self.usual_s)).replace('.0 s', ' s')}"
        return f"has shown no progress for {length(self.silent_s)}; {usual}"


def stuck_jobs(conn: Connection, schema: str) -> list[StuckJob]:
    """The stuck jobs. The one that has been silent for longest comes first."""
    with conn.transaction():
        conn.execute(PLANS)
        return among(rows_sync(conn, schema, "silent_jobs", **PARAMETERS))


async def stuck_jobs_async(conn: AsyncConnection, schema: str) -> list[StuckJob]:
    """Do what `stuck_jobs` does, on an async connection."""
    async with conn.transaction():
        await conn.execute(PLANS)
        return among(await rows(conn, schema, "silent_jobs", **PARAMETERS))


def among(silent: Iterable[FetchedRow]) -> list[StuckJob]:
    """The stuck jobs among the rows of the statement silent_jobs."""
    stuck = []
    for *job, timeout_s, has_steps, history in silent:
        one = StuckJob._make((*job, _usual_s([_Period(*row) for row in json.loads(history or "[]")], has_steps)))
        if one.silent_s > (_TIMES_USUAL * one.usual_s if one.usual_s else max(_WITHOUT_HISTORY_S, timeout_s or 0.0)):
            stuck.append(one)
    return stuck


class _Period(NamedTuple):
    """The runs of a kind in one period: their seconds, their number in each bucket, and how many are done or failed."""

    seconds: float
    buckets: list[int]
    done: int
    failed: int

    @property
    def others(self) -> int:
        """How many runs were cancelled, or have ended in a wait or a snooze. The statistics do not say which."""
        return max(0, sum(self.buckets) - self.done - self.failed)

    def successful(self, *, with_others: bool) -> list[int]:
        """Estimate the buckets of the successful runs. Only their count is known, so assume they were the fastest."""
        good = self.done + (self.others if with_others else 0)
        within = [*accumulate(self.buckets)]
        fast = next((runs for runs in within if runs >= good), good)
        if 0 < good < fast <= within[-1] - good:  # some runs have failed fast, so the successes may be the slow ones
            return self.buckets
        return [min(after, good) - min(before, good) for before, after in pairwise([0, *within])]


def _usual_s(periods: list[_Period], has_steps: bool) -> float | None:
    """An upper bound of the times of successful runs. The slowest 1% are left out, because they may have hung too."""
    # A workflow that waits has at least one run in `others` for each run that is done.
    waits = has_steps and sum(period.others for period in periods) >= sum(period.done for period in periods) > 0
    buckets = [
        sum(bucket) for bucket in zip(*(period.successful(with_others=waits) for period in periods), strict=True)
    ]
    if not (runs := sum(buckets)):
        return None
    ordinary = runs - (max(1, runs // 100) if runs >= 10 else 0)
    for bound, within in zip(RUN_SECONDS, accumulate(buckets), strict=False):
        if within >= ordinary:
            return bound
    # The last bucket has no upper bound. This is at least the mean of its runs.
    return sum(period.seconds for period in periods) / sum(period.buckets[-1] for period in periods)
