"""The statements about jobs that run in extra workers, with one typed function for each.

Elsewhere: when they are sent (service/parent/workers/).
"""

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import NamedTuple

from psycopg import AsyncConnection

from supervisor.core.db.arrays import numbers, texts
from supervisor.core.db.fetch import execute, rows
from supervisor.core.model.claims import Lane, Mark


class StoredQuarantine(NamedTuple):
    """A row of the table `quarantine`.

    Attributes:
        left_s: Negative once it has expired.
        blamed: The jobs whose success ends it.
        is_acquitted: Whether it had such jobs, and has ended early.
    """

    kind: str
    cause: str
    period_s: float
    expires_at: datetime
    left_s: float
    has_run: bool
    blamed: Sequence[int] = ()
    is_acquitted: bool = False


async def quarantines(conn: AsyncConnection, schema: str) -> list[StoredQuarantine]:
    """Return the kinds that are in quarantine, or have been lately."""
    return [StoredQuarantine(*row) for row in await rows(conn, schema, "quarantines")]


async def quarantine_kind(
    conn: AsyncConnection, schema: str, *, kind: str, cause: str, period_s: float, left_s: float, blamed: Sequence[int]
) -> None:
    """Record a kill, which quarantines *kind* for another *left_s* seconds, or until the jobs in *blamed* succeed."""
    jobs = list(blamed) or None
    await execute(
        conn, schema, "quarantine_kind", kind=kind, cause=cause, period_s=period_s, left_s=left_s, blamed=jobs
    )


async def acquit_kinds(conn: AsyncConnection, schema: str) -> None:
    """End the quarantines whose blamed jobs have all succeeded."""
    await execute(conn, schema, "acquit_kinds")


async def record_quarantined_run(conn: AsyncConnection, schema: str, *, stored: StoredQuarantine) -> None:
    """Record that a run has ended normally, unless there has been a kill since *stored* was read."""
    await execute(conn, schema, "quarantine_ran", kind=stored.kind, expires_at=stored.expires_at)


class WaitingKind(NamedTuple):
    """A kind with due *jobs*, the most urgent of which has *priority*. It *is_limited* if all their queues are."""

    kind: str
    jobs: int
    is_limited: bool
    priority: int


async def list_waiting_kinds(
    conn: AsyncConnection, schema: str, *, lanes: Mapping[Lane, Mark], kinds: Iterable[str], most_rows: int
) -> list[WaitingKind]:
    """Return those of *kinds* that have jobs near the front of *lanes*, in the order of their first jobs."""
    result = await rows(
        conn,
        schema,
        "waiting_line",
        queues=texts([lane.queue for lane in lanes]),
        priorities=numbers(lane.priority for lane in lanes),
        mark_at=texts([mark.at for mark in lanes.values()]),
        mark_id=numbers(mark.id for mark in lanes.values()),
        kinds=texts(kinds),
        rows=most_rows,
    )
    by_kind: dict[str, WaitingKind] = {}
    for kind, jobs, is_limited, priority in result:
        previous = by_kind.get(kind, WaitingKind(kind, 0, True, priority))
        by_kind[kind] = previous._replace(jobs=previous.jobs + jobs, is_limited=previous.is_limited and is_limited)
    return list(by_kind.values())


async def suspect_kinds(conn: AsyncConnection, schema: str) -> set[str]:
    """Return the kinds of the suspects that are due."""
    return {kind for (kind,) in await rows(conn, schema, "suspect_kinds")}
