"""The statements about jobs that run in extra workers, with one typed function for each.

Elsewhere: when they are sent (parent/workers/).
"""

from datetime import datetime
from typing import NamedTuple

from psycopg import AsyncConnection

from supervisor.db.fetch import execute, rows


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
