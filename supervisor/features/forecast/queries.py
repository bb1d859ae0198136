"""Reads the input of forecasts: recent runs, and the jobs ahead of a job.

Always true: a forecast writes nothing, and adds no work to claims. Each statement reads a bounded amount of data.

Elsewhere: the calculation (estimate.py); the public function (api.py).
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from supervisor.adapters.psycopg import PsycopgAdapter, PsycopgAsyncAdapter
from supervisor.db.queries.lookups import look_up
from supervisor.db.sending import ask
from supervisor.features.forecast.estimate import ForecastFacts, KindCapacity, Load, forecast
from supervisor.features.queue_limits import queries as queues_sql
from supervisor.model.forecast import Forecast

if TYPE_CHECKING:
    from psycopg import AsyncConnection

    from supervisor.adapters.operation import Operation
    from supervisor.model.connections import SyncConn

_MOST_PAGES: Final = 250
_MOST_BEFORE: Final = 50_000
_LATEST_SHARES: Final = (1, 0.5, 0.2, 0.1, 0.03, 0.01)  # as in the statement recent_runs
_PACED_BY: Final = frozenset({"processor", "connections", "server_connections"})


class Recent(NamedTuple):
    """Statistics of the recently finished runs.

    Attributes:
        load: Totals by lane and kind.
        times: For each item of `load`, evenly spaced quantiles of the run times, ascending.
        seen_s: The period that the statistics cover.
    """

    load: list[Load]
    times: list[list[float]]
    seen_s: float


def recent(schema: str) -> Operation[Recent]:
    """Read the statistics of the recently finished runs."""
    rows = yield from look_up(schema, "recent_runs", pages=_MOST_PAGES)
    load = [
        Load(queue, priority, kind, runs, took_s, tuple(zip(_LATEST_SHARES, json.loads(ages), strict=True)))
        for queue, priority, kind, runs, took_s, *_, ages in rows
    ]
    return Recent(load, [json.loads(row[5]) for row in rows], rows[0][6] if rows else 0.0)


async def recent_async(conn: AsyncConnection, schema: str) -> Recent:
    """Run `recent` on one of our own async connections."""
    return await PsycopgAsyncAdapter(conn).run(recent(schema))


def of_job(schema: str, job_id: int) -> Operation[Forecast]:
    """Estimate when a job will run."""
    rows = yield from look_up(schema, "forecast_job", id=job_id)
    if not rows:
        return Forecast(unknown=f"there is no job {job_id}")
    now, status, queue, priority, kind, run_at, started_at, finished_at, waits_for, suspect, slots, reports = rows[0]
    supervisors = json.loads(reports)
    job = ForecastFacts(now, status, queue, priority, kind, run_at, started_at, finished_at)
    if status not in ("queued", "running"):
        return forecast(job)
    found = yield from recent(schema)
    mine = [at for at, load in enumerate(found.load) if load.kind == kind]
    typical = max(mine, key=lambda at: found.load[at].runs, default=None)
    before: dict[str, int] = {}
    backlog_s = 0.0
    held = most_running = rate = None
    if status == "queued" and waits_for is None:
        counts = yield from ask(schema, "jobs_before", id=job_id, most=_MOST_BEFORE)
        before = {row[0]: row[1] for row in counts}
        backlog_s = next((row[2] for row in counts if row[0] == kind), 0.0)
        for stored in (yield from queues_sql.listed(schema)):
            if stored.name == queue:
                held = f"queue {queue} is paused" if stored.paused else None
                most_running = stored.max_running
                rate = stored.rate_limit / stored.rate_period_s if stored.rate_limit and stored.rate_period_s else None
    if supervisors and all(cause == "failed_starts" for *_, cause in supervisors):
        held = "the processes for its kind fail to start"
    if suspect:
        held = "the job will run in isolation, when a worker is idle"
    return forecast(
        ForecastFacts(
            now,
            status,
            queue,
            priority,
            kind,
            run_at,
            started_at,
            waits_for=_WAITS.get(waits_for, waits_for),
            held=held,
            before=before,
            uncounted=sum(before.values()) >= _MOST_BEFORE,
            slots=slots,
            most_running=most_running,
            rate=rate,
            seen_s=found.seen_s,
            load=found.load,
            runs_s=[] if typical is None else found.times[typical],
            runs=0 if typical is None else found.load[typical].runs,
            capacities=_added_up([capacities or {} for capacities, *_ in supervisors]),
            is_paced=any(_PACED_BY.intersection(bottlenecks or ()) for _, bottlenecks, _ in supervisors),
            backlog_s=backlog_s,
        )
    )


def _added_up(reports: list[dict[str, dict[str, Any]]]) -> dict[str, KindCapacity]:
    total: dict[str, KindCapacity] = {}
    for report in reports:
        for kind, fields in report.items():
            known = KindCapacity(**{name: fields[name] for name in KindCapacity._fields if name in fields})
            total[kind] = known._replace(calls=known.calls + (total[kind].calls if kind in total else 0))
    return total


_WAITS: Final = {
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
