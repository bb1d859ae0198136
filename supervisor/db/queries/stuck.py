"""Finds stuck jobs: those that run far longer than their kind usually does, without showing progress.

The dashboard, the doctor and the metrics all use this one rule. Nothing is done to a stuck job.

Elsewhere: which jobs run (parent/reporting/activity.py); the run times of each kind (run_stats.py).
"""

import json
from collections.abc import Iterable
from itertools import accumulate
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
"""Those of the statement silent_jobs."""


class StuckJob(NamedTuple):
    """A running job that seems to be stuck.

    Attributes:
        running_s: How many seconds ago its run began.
        silent_s: How many seconds ago it last showed progress, or began.
        usual_s: Nearly all runs of its kind end within so many seconds. None if no run is recorded.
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
        usual = "no earlier run of its kind is recorded"
        if self.usual_s is not None:
            usual = f"its kind usually ends within {length(max(1.0, self.usual_s)).replace('.0 s', ' s')}"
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
    found = (StuckJob._make((*job, _usual_s(runs))) for *job, runs in silent)
    return [
        one
        for one in found
        if one.silent_s > (_WITHOUT_HISTORY_S if one.usual_s is None else _TIMES_USUAL * one.usual_s)
    ]


def _usual_s(history: str | None) -> float | None:
    """An upper bound of the run times in *history*. The slowest 1% are left out, because they may have hung too."""
    periods = json.loads(history or "[]")
    buckets = [sum(bucket) for bucket in zip(*(runs for _, runs in periods), strict=True)]
    if not (runs := sum(buckets)):
        return None
    ordinary = runs - (max(1, runs // 100) if runs >= 10 else 0)
    for bound, within in zip(RUN_SECONDS, accumulate(buckets), strict=False):
        if within >= ordinary:
            return bound
    # The last bucket has no upper bound. This is at least the mean of its runs.
    return float(sum(seconds for seconds, _ in periods) / buckets[-1])
