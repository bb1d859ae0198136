"""A supervisor's upkeep inside the test's own process."""

import asyncio
import json
import math
from contextlib import asynccontextmanager

from supervisor.core.db.connections.link import Link
from supervisor.core.runtime.clock import DbClock
from supervisor.service.parent.health import HealthState
from supervisor.service.parent.idle_backoff import IdleBackoff
from supervisor.service.parent.maintenance.retention import Retention
from supervisor.service.parent.maintenance.timers import TimerRunner
from supervisor.service.parent.periodic import Periodic
from supervisor.settings import Settings


@asynccontextmanager
async def linked(db, timeout_s=60):
    link = Link(db.conninfo, name="upkeep", statement_timeout_s=timeout_s, connect_timeout_s=30)
    try:
        yield link
    finally:
        await link.close()


async def retain(db, **settings):
    """Do one round of retention."""
    async with linked(db) as link:
        await Retention(link, Settings.load(**settings), periodic=Periodic(HealthState())).round(math.inf)


@asynccontextmanager
async def keeping_gates(db, timeout_s=60):
    async with linked(db, timeout_s) as link:
        idle = IdleBackoff(listening=lambda: False)
        keeper = TimerRunner(link, Settings.load(), periodic=Periodic(HealthState()), clock=DbClock(), idle=idle)
        task = asyncio.create_task(keeper.run())
        try:
            yield
        finally:
            task.cancel()
            await asyncio.wait([task])


def remove_dead_jobs(conn, kind):
    """Let the time of the dead and cancelled jobs of *kind* be over, and run one batch of that retention task."""
    conn.execute("update supervisor.dead_letter set finished_at = now() - interval '1 hour'")
    keep = {status: {"*": 86_400, f"kind:{kind}": 1} for status in ("dead", "cancelled")}
    conn.execute("select supervisor.prune_piece('dead', %s::jsonb, 100)", [json.dumps(keep)])
