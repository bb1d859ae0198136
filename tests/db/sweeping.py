"""Jobs and queues for the sweeper to find, and a sweeper in the test's process."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any

from supervisor.core.db.connections.link import Link
from supervisor.service.parent.maintenance.sweeper import Sweeper
from supervisor.settings import Settings
from tests.support.database import Database


def pause(db, queue="default"):
    db.execute("select supervisor.pause_queue(%s)", [queue])
    db.execute("update supervisor.queue set paused_at = paused_at - interval '1 minute' where name = %s", [queue])


@asynccontextmanager
async def tending(
    db: Database, *, resting: bool = False, living: Sequence[int] = (), **flags: Any
) -> AsyncIterator[Sweeper]:
    link = Link(db.conninfo, name="test tend", statement_timeout_s=15, connect_timeout_s=5)
    try:
        settings = Settings.load(database_url=db.conninfo, **flags)
        yield Sweeper(link, settings, 1, is_idle=lambda: resting, living=lambda: living)
    finally:
        await link.close()


def insert_at(db: Database, age: str, count: int = 1, queue: str = "default") -> list[int]:
    """Add jobs with a run_at in the past, without a notification."""
    rows = db.rows(
        "with new as (insert into supervisor.job (kind, queue, run_at)"
        " select 'k', %s, clock_timestamp() - %s::interval from generate_series(1, %s) returning id)"
        " select id from new order by id",
        [queue, age, count],
    )
    return [row[0] for row in rows]
