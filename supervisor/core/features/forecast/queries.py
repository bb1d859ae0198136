"""Reads the input of forecasts: recent runs, and the jobs ahead of a job.

Always true: a forecast writes nothing, and adds no work to claims. Each statement reads a bounded amount of data.

Elsewhere: the calculation (estimate.py); the public function (api.py).
"""

import json
from dataclasses import replace
from typing import Any, Final, NamedTuple

from psycopg import AsyncConnection

from supervisor.core.adapters.operation import Operation
from supervisor.core.adapters.psycopg import PsycopgAdapter, PsycopgAsyncAdapter
from supervisor.core.db.queries.lookups import look_up
from supervisor.core.db.sending import ask
from supervisor.core.features.forecast.estimate import ForecastFacts, KindCapacity, Load, forecast
from supervisor.core.features.queue_limits import queries as queues_sql
from supervisor.core.model.claims import ServedQueues
from supervisor.core.model.forecast import Forecast
lazy from supervisor.core.model.connections import SyncConn

_MAX_HISTORY_PAGES: Final = 250
_MAX_JOBS_AHEAD: Final = 50_000
_LATEST_SHARES: Final = (1, 0.5, 0.2, 0.1, 0.03, 0.01)  # as in the statement recent_runs
_PACING_BOTTLENECKS: Final = frozenset({"processor", "connections", "server_connections"})


class RecentRunStats(NamedTuple):
    """Statistics of the recently finished runs.

    Attributes:
        load: Totals by lane and kind.
        times: For each item of `load`, evenly spaced quantiles of the run times, ascending.
        seen_s: The period that the statistics cover.
    """

    load: list[Load]
    times: list[list[float]]
    seen_s: float


def recent(schema: str) -> Operation[RecentRunStats]:
    """Read the statistics of the recently finished runs."""
    rows = yield from look_up(schema, "recent_runs", pages=_MAX_HISTORY_PAGES)
    load = [
        Load(queue, priority, kind, runs, took_s, tuple(zip(_LATEST_SHARES, json.loads(ages), strict=True)))
        for queue, priority, kind, runs, took_s, *_, ages in rows
    ]
    return RecentRunStats(load, [json.loads(row[5]) for row in rows], rows[0][6] if rows else 0.0)


async def recent_async(conn: AsyncConnection, schema: str) -> RecentRunStats:
    """Run `recent` on one of our own async connections."""
    return await PsycopgAsyncAdapter(conn).run(recent(schema))


def of_job(schema: str, job_id: int) -> Operation[Forecast]:
    """Estimate when a job will run."""
    rows = yield from look_up(schema, "forecast_job", id=job_id)
    if not rows:
        return Forecast(unknown=f"there is no job {job_id}")
    now, status, queue, priority, kind, run_at, started_at, finished_at, waits_for, suspect, reports = rows[0]
    fleet = json.loads(reports)
    supervisors = [report for report in fleet if ServedQueues.reported(report).include(queue)]
    if not supervisors and run_at > now:  # one may be started on demand
        supervisors = fleet
    job = ForecastFacts(now, status, queue, priority, kind, run_at, started_at, finished_at)
    if status not in ("queued", "running"):
        return forecast(job)
    stats = yield from recent(schema)
    kind_indexes = [index for index, load in enumerate(stats.load) if load.kind == kind]
    typical_index = max(kind_indexes, key=lambda index: stats.load[index].runs, default=None)
    jobs_ahead: dict[str, int] = {}
    backlog_s = 0.0
    blocked_reason = max_running = rate = None
    if status == "queued" and waits_for is None:
        counts = yield from ask(schema, "jobs_before", id=job_id, most=_MAX_JOBS_AHEAD)
        jobs_ahead = {row[0]: row[1] for row in counts}
        backlog_s = next((row[2] for row in counts if row[0] == kind), 0.0)
        for settings in (yield from queues_sql.list_settings(schema)):
            if settings.name == queue:
                blocked_reason = f"queue {queue} is paused" if settings.paused else None
                max_running = settings.max_running
                if settings.rate_limit and settings.rate_period_s:
                    rate = settings.rate_limit / settings.rate_period_s
    if fleet and not supervisors:
        blocked_reason = blocked_reason or f"no running supervisor serves queue {queue}"
    if supervisors and all(report["kind_waits_for"] == "failed_starts" for report in supervisors):
        blocked_reason = "the processes for its kind fail to start"
    if suspect and (supervisors or not fleet):
        blocked_reason = "the job will run in isolation, when a worker is idle"
    return forecast(
        replace(
            job,
            waits_for=_WAIT_DESCRIPTIONS.get(waits_for, waits_for),
            held=blocked_reason,
            before=jobs_ahead,
            uncounted=sum(jobs_ahead.values()) >= _MAX_JOBS_AHEAD,
            slots=sum(report["slots"] for report in supervisors),
            shares={name: _share(name, supervisors, fleet) for name in {load.queue for load in stats.load}},
            most_running=max_running,
            rate=rate,
            seen_s=stats.seen_s,
            load=stats.load,
            runs_s=[] if typical_index is None else stats.times[typical_index],
            runs=0 if typical_index is None else stats.load[typical_index].runs,
            capacities=_sum_capacities([report["capacities"] or {} for report in supervisors]),
            is_paced=any(_PACING_BOTTLENECKS.intersection(report["bottlenecks"] or ()) for report in supervisors),
            backlog_s=backlog_s,
        )
    )


def _share(queue: str, supervisors: list[dict[str, Any]], fleet: list[dict[str, Any]]) -> float:
    """The share of the work of *queue* that these *supervisors* do, of all in the *fleet*, judged by their slots."""
    own, total = (
        sum(report["slots"] for report in reports if ServedQueues.reported(report).include(queue))
        for reports in (supervisors, fleet)
    )
    return own / total if total else 0.0


def _sum_capacities(reports: list[dict[str, dict[str, Any]]]) -> dict[str, KindCapacity]:
    total: dict[str, KindCapacity] = {}
    for report in reports:
        for kind, fields in report.items():
            capacity = KindCapacity(**{name: fields[name] for name in KindCapacity._fields if name in fields})
            total[kind] = capacity._replace(calls=capacity.calls + (total[kind].calls if kind in total else 0))
    return total


_WAIT_DESCRIPTIONS: Final = {
    "parents": "other jobs",
    "order": "earlier jobs with its ordering key",
    "concurrency": "a free slot in its concurrency limit",
    "rate": "its rate limit",
    "resume": "its kind to be resumed",
    "need": "an unavailable dependency",
    "signal": "a signal",
    "message": "a message",
    "sleep": "a sleep step to finish",
}


def forecast_of(conn: SyncConn, schema: str, job_id: int) -> Forecast:
    """Run `of_job` on one of our own connections."""
    return PsycopgAdapter(conn).run(of_job(schema, job_id))
