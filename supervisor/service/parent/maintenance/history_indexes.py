"""Indexes each daily history partition by kind and queue once its day is over, to keep acknowledgements cheap.

Always true: filters find the same jobs without these indexes, only more slowly.

Elsewhere: the indexes (core/db/schema/functions/090_history.sql); what reads them (079_filter.sql).
"""

import asyncio
import time
from collections.abc import Callable
from functools import partial
from typing import Final

from supervisor.core.db.connections.link import DatabaseError, Link
from supervisor.core.db.connections.shared_links import AnyLink
from supervisor.core.db.queries import retention as retention_sql
from supervisor.core.runtime.log import get_logger
from supervisor.core.settings import Settings
from supervisor.service.parent.periodic import Periodic

_RETRY_S: Final = 60.0  # also the initial delay, so that expired partitions are dropped first
_EVERY_S: Final = 3600.0

log = get_logger("tender")


async def run(link: AnyLink, new_link: Callable[[], Link], settings: Settings, periodic: Periodic) -> None:
    """Call `index_days` regularly until cancelled. If the settings forbid builds, return at once."""
    succeeded = False
    while settings.rebuild_indexes_mb and settings.runtime_ddl:
        await asyncio.sleep(_EVERY_S if succeeded else _RETRY_S)
        succeeded = await periodic.run(partial(index_days, link, new_link, settings.schema_), "rebuild")


async def index_days(link: AnyLink, new_link: Callable[[], Link], schema: str) -> None:
    """Index past days, one per transaction. *new_link* creates a dedicated connection, since a build can be slow."""
    if not await link.call(partial(retention_sql.lacks_index, schema=schema)):
        return
    build_link, started_at = new_link(), time.monotonic()
    try:
        while await build_link.call(partial(retention_sql.index_day, schema=schema)):
            await asyncio.sleep(time.monotonic() - started_at)  # a build holds a snapshot: let vacuum catch up
            started_at = time.monotonic()
    except DatabaseError as error:
        if error.sqlstate != "55P03":
            raise
        log.info(
            "history.busy", did="postponed indexing this day of the history, because another session is changing it"
        )
    finally:
        await build_link.close()
