"""Indexes each day of the history by kind and by queue once it is over, so that no acknowledgement pays for that.

Always true: filters find the same jobs without these indexes, only more slowly.

Elsewhere: the indexes (db/schema/functions/090_history.sql); what reads them (079_filter.sql).
"""

import asyncio
import time
from collections.abc import Callable
from functools import partial
from typing import Final

from supervisor.db.connections.link import Link
from supervisor.db.connections.shared_links import Caller
from supervisor.db.queries import retention as retention_sql
from supervisor.parent.periodic import Periodic

_SOON_S: Final = 60.0  # also after the start, so that days whose time is over are dropped first
_EVERY_S: Final = 3600.0


async def run(link: Caller, own: Callable[[], Link], schema: str, periodic: Periodic) -> None:
    """Call `index_days` regularly until cancelled."""
    done = False
    while True:
        await asyncio.sleep(_EVERY_S if done else _SOON_S)
        done = await periodic.run(partial(index_days, link, own, schema), "rebuild")


async def index_days(link: Caller, own: Callable[[], Link], schema: str) -> None:
    """Index the days that are over, each in a transaction. *own* makes a connection for that, as it may take long."""
    if not await link.call(partial(retention_sql.lacks_index, schema=schema)):
        return
    builder, began = own(), time.monotonic()
    try:
        while await builder.call(partial(retention_sql.index_day, schema=schema)):
            await asyncio.sleep(time.monotonic() - began)  # a build holds a snapshot: let vacuum catch up
            began = time.monotonic()
    finally:
        await builder.close()
