"""The SQL statements for needs: reports from workers, and queries for operators.

Elsewhere: the functions (core/features/needs/sql/circuit_breaker.sql); the public module (supervisor/needs.py).
"""

from collections.abc import Mapping
from datetime import datetime
from typing import Literal, NamedTuple

from psycopg import AsyncConnection, Connection

from supervisor.core.adapters.operation import Operation
from supervisor.core.adapters.psycopg import PsycopgAdapter, PsycopgAsyncAdapter
from supervisor.core.db.arrays import numbers
from supervisor.core.db.fetch import rows_sync, value
from supervisor.core.db.sending import array, ask, parse_timestamp
from supervisor.core.runtime.formatting import count, format_duration
lazy from supervisor.core.model.connections import AsyncConn, SyncConn


class Need(NamedTuple):
    """The state of a dependency (`needs=`) that is unavailable or has recently failed, as returned by `needs`.

    Attributes:
        name: The dependency's name, as handlers declare it in `needs=`.
        state: The state of the circuit breaker. `watched` means that some jobs have failed because of the dependency,
            but all jobs may still run. `closed` means that the dependency is unavailable: its jobs wait, and one job at
            a time runs as a probe. `opening` means that the dependency is recovering, and waiting jobs are released in
            increasingly large groups.
        since: When the dependency entered this state.
        until: The earliest time at which a job may probe the dependency, or None if no such time is set.
        closed_by: Who marked the dependency as unavailable, or None if it was not marked by hand.
        waiting: The number of jobs that are waiting for the dependency.
        error: The error of a job that failed because of the dependency. None if the dependency was marked as
            unavailable without any job having failed.
        age_s: How long the dependency has been in this state, in seconds.
    """

    name: str
    state: str
    since: datetime
    until: datetime | None
    closed_by: str | None
    waiting: int
    error: str | None
    age_s: float

    @property
    def away(self) -> bool:
        """Whether jobs have to wait for the dependency. True if `state` is `closed` or `opening`."""
        return self.state != "watched"

    @property
    def words(self) -> str:
        """A two-sentence description of the state and the number of waiting jobs, for display."""
        closed_text = f"closed by {self.closed_by}" if self.closed_by else "unavailable"
        state = (
            f"{self.name} has been {'back' if self.state == 'opening' else closed_text} "
            f"for {format_duration(self.age_s)}"
        )
        return f"{state}. {count(self.waiting)} {'job is' if self.waiting == 1 else 'jobs are'} waiting for it."


class Evidence(NamedTuple):
    """What a run has shown about a need. `need_seen` in features/needs/sql/circuit_breaker.sql explains the fields."""

    need: str
    what: Literal["lacked", "run", "all steps", "site", "waits"]
    kind: str = ""
    site: str = ""
    job: int | None = None


async def report(conn: AsyncConnection, schema: str, ages_s: Mapping[Evidence, float]) -> set[str]:
    """Report evidence, mapped to the age of its latest call. Return the needs whose evidence must be sent again."""
    names, evidence_types, kinds, sites, jobs = zip(*ages_s, strict=True)
    texts = {"names": array(names), "whats": array(evidence_types), "kinds": array(kinds), "sites": array(sites)}
    return set(await value(conn, schema, "need_seen", **texts, jobs=numbers(jobs), ages_s=numbers(ages_s.values())))


def of_jobs(conn: Connection, schema: str, ids: list[int]) -> dict[int, str]:
    """The dependency that each of these jobs waits for, if any."""
    return dict(rows_sync(conn, schema, "needs_of_jobs", ids=ids))


def of_job(conn: Connection, schema: str, job_id: int) -> str | None:
    """The name of the need that a job waits for, or None."""
    return next((name for (name,) in rows_sync(conn, schema, "need_of_job", id=job_id)), None)


def list_needs(schema: str) -> Operation[list[Need]]:
    """List the needs that are unavailable or recently were."""
    rows = yield from ask(schema, "needs")
    return [Need(row[0], row[1], datetime.fromisoformat(row[2]), parse_timestamp(row[3]), *row[4:]) for row in rows]


def needs(conn: SyncConn, schema: str) -> list[Need]:
    """Run `list_needs` on one of our own connections."""
    return PsycopgAdapter(conn).run(list_needs(schema))


async def needs_async(conn: AsyncConn, schema: str) -> list[Need]:
    """Async version of `needs`."""
    return await PsycopgAsyncAdapter(conn).run(list_needs(schema))
