"""The SQL statements for needs: reports from workers, and queries for operators.

Elsewhere: the functions (features/needs/sql/circuit_breaker.sql); the public module (supervisor/needs.py).
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import TYPE_CHECKING, Literal, NamedTuple

from supervisor.adapters.psycopg import PsycopgAdapter, PsycopgAsyncAdapter
from supervisor.db.arrays import numbers
from supervisor.db.fetch import rows_sync, value
from supervisor.db.sending import array, ask, moment
from supervisor.runtime.formatting import count, length

if TYPE_CHECKING:
    from psycopg import AsyncConnection, Connection

    from supervisor.adapters.operation import Operation
    from supervisor.model.connections import AsyncConn, SyncConn


class Need(NamedTuple):
    """Something that jobs need, and have lacked lately.

    Attributes:
        name: As handlers write it in `needs`.
        state: "watched": some jobs have failed for lack of it, and all may run. "closed": jobs wait, and one at a time
            probes. "opening": it works again, and jobs are admitted in growing groups.
        since: When this state began.
        until: No job probes before this time. None: there is no such time.
        closed_by: Who closed it. None: the failures of jobs.
        waiting: How many jobs wait for it.
        error: The error of the failed jobs. None: it was closed without failures.
        age_s: How many seconds ago this state began.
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
        """Whether jobs wait for it."""
        return self.state != "watched"

    @property
    def words(self) -> str:
        """Its state, in two sentences."""
        how = f"closed by {self.closed_by}" if self.closed_by else "unavailable"
        state = f"{self.name} has been {'back' if self.state == 'opening' else how} for {length(self.age_s)}"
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
    names, whats, kinds, sites, jobs = zip(*ages_s, strict=True)
    texts = {"names": array(names), "whats": array(whats), "kinds": array(kinds), "sites": array(sites)}
    return set(await value(conn, schema, "need_seen", **texts, jobs=numbers(jobs), ages_s=numbers(ages_s.values())))


def of_job(conn: Connection, schema: str, job_id: int) -> str | None:
    """The name of the need that a job waits for, or None."""
    return next((name for (name,) in rows_sync(conn, schema, "need_of_job", id=job_id)), None)


def listed(schema: str) -> Operation[list[Need]]:
    """List the needs that are unavailable or recently were."""
    rows = yield from ask(schema, "needs")
    return [Need(row[0], row[1], datetime.fromisoformat(row[2]), moment(row[3]), *row[4:]) for row in rows]


def needs(conn: SyncConn, schema: str) -> list[Need]:
    """Run `listed` on one of our own connections."""
    return PsycopgAdapter(conn).run(listed(schema))


async def needs_async(conn: AsyncConn, schema: str) -> list[Need]:
    """Async version of `needs`."""
    return await PsycopgAsyncAdapter(conn).run(listed(schema))
