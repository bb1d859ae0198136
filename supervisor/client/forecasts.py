"""Ask when a job will run.

    found = await forecast(conn, job)
    found.start, found.end        # ranges of time; None if unknown, and then found.unknown says why

The function accepts any connection that `enqueue` takes. With a sync connection it returns the answer at once.

Elsewhere: the estimate (model/forecast.py); what it is made of (db/queries/forecast.py).
"""

from __future__ import annotations

from collections.abc import Coroutine
from typing import TYPE_CHECKING, Any, overload

from supervisor import adapters
from supervisor.db.queries import forecast as forecast_sql
from supervisor.db.statements import queue_schema
from supervisor.errors import InvalidJob
from supervisor.model.forecast import Forecast
from supervisor.model.job_options import Enqueued

if TYPE_CHECKING:
    from supervisor.model.connections import AsyncUserConn, UserConn

__all__ = ["Forecast", "forecast"]


@overload
def forecast(conn: UserConn, job: Enqueued | int, *, schema: str | None = None) -> Forecast: ...
@overload
def forecast(
    conn: AsyncUserConn, job: Enqueued | int, *, schema: str | None = None
) -> Coroutine[None, None, Forecast]: ...
def forecast(
    conn: UserConn | AsyncUserConn, job: Enqueued | int, *, schema: str | None = None
) -> Forecast | Coroutine[None, None, Forecast]:
    """Estimate when a job starts and ends, from the jobs before it and the runs of the last 15 minutes.

    Call it in the transaction that adds the job, or after its commit. It allows for the job's priority, and for the
    limits of its queue.

    The start is unknown if no supervisor runs, or if more than 50,000 jobs are ahead. The end is also unknown if no job
    of the kind has ended in that time, or if no history is kept.

    Args:
        job: The answer of an enqueue, or an id.

    Raises:
        InvalidJob: *job* is neither. It is raised before any statement is sent.
        SchemaMissing: the database is not migrated.
    """
    job_id: Any = job.id if isinstance(job, Enqueued) else job
    if isinstance(job_id, bool) or not isinstance(job_id, int) or not 0 < job_id < 2**63:
        raise InvalidJob("job", "must be the answer of an enqueue, or an id")
    return adapters.of(conn).run(forecast_sql.of_job(queue_schema(schema), job_id))
