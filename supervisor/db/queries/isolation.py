"""The statements about jobs that run in extra workers, with one typed function for each.

Elsewhere: when they are sent (parent/workers/).
"""

from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import NamedTuple

from psycopg import AsyncConnection

from supervisor.db.arrays import numbers, texts
from supervisor.db.fetch import execute, rows
from supervisor.model.claims import Lane, Mark


class StoredQuarantine(NamedTuple):
    """A row of the table `quarantine`. *left_s* is negative once it has expired."""

    kind: str
    cause: str
    period_s: float
    expires_at: datetime
    left_s: float
    has_run: bool


async def quarantines(conn: AsyncConnection, schema: str) -> list[StoredQuarantine]:
    """Return the kinds that are in quarantine, or have been lately."""
    return [StoredQuarantine(*row) for row in await rows(conn, schema, "quarantines")]


async def quarantine_kind(
    conn: AsyncConnection, schema: str, *, kind: str, cause: str, period_s: float, left_s: float
) -> None:
    """Record a kill, after which *kind* stays in quarantine for another *left_s* seconds."""
    await execute(conn, schema, "quarantine_kind", kind=kind, cause=cause, period_s=period_s, left_s=left_s)


async def quarantine_ran(conn: AsyncConnection, schema: str, *, stored: StoredQuarantine) -> None:
    """Record that a run has ended normally, unless there has been a kill since *stored* was read."""
    await execute(conn, schema, "quarantine_ran", kind=stored.kind, expires_at=stored.expires_at)


class WaitingKind(NamedTuple):
    """A kind with due *jobs*. It *is_limited* if all of them are in queues that have a limit."""

    kind: str
    jobs: int
    is_limited: bool = False


async def waiting_kinds(
    conn: AsyncConnection, schema: str, *, lanes: Mapping[Lane, Mark], kinds: Iterable[str], most_rows: int
) -> list[WaitingKind]:
    """Return those of *kinds* that have jobs near the front of *lanes*, in the order of their first jobs."""
    found = await rows(conn, schema, "waiting_kinds", **_arrays(lanes), kinds=texts(kinds), rows=most_rows)
    line: dict[str, WaitingKind] = {}
    for *_, kind, jobs, is_limited in sorted(found):
        before = line.get(kind, WaitingKind(kind, 0, True))
        line[kind] = WaitingKind(kind, before.jobs + jobs, before.is_limited and is_limited)
    return list(line.values())


class LaneKinds(NamedTuple):
    """The *kinds* of the first due jobs of a lane. It *is_limited* if its queue has a limit."""

    kinds: list[str]
    is_limited: bool = False


async def next_kinds(
    conn: AsyncConnection,
    schema: str,
    *,
    lanes: Mapping[Lane, Mark],
    foreign: Iterable[str],
    lookback_s: float,
    limit: int,
) -> list[LaneKinds]:
    """Return what a claim with the same arguments would find."""
    found = await rows(
        conn, schema, "next_kinds", **_arrays(lanes), foreign=texts(foreign), lookback_s=lookback_s, limit=limit
    )
    return [LaneKinds(*row) for row in found]


def _arrays(lanes: Mapping[Lane, Mark]) -> dict[str, object]:
    return {
        "queues": texts([lane.queue for lane in lanes]),
        "priorities": numbers(lane.priority for lane in lanes),
        "mark_at": texts([mark.at for mark in lanes.values()]),
        "mark_id": numbers(mark.id for mark in lanes.values()),
    }
