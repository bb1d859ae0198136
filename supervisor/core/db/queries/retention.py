"""The statements that remove old rows, with one typed function for each.

Elsewhere: when they are sent (service/parent/maintenance/retention.py).
"""

import json
from collections.abc import Mapping, Sequence

from psycopg import AsyncConnection

from supervisor.core.db.arrays import quoted
from supervisor.core.db.fetch import rows, value

type Keep = Mapping[str, Mapping[str, float]]
"""For done, dead and cancelled jobs: for how many seconds they are kept, by "kind:NAME", "queue:NAME" and "*"."""


async def make_partitions(conn: AsyncConnection, schema: str, *, days_ahead: int) -> int:
    """Create the partitions of history for today and the days ahead. Return how many were created."""
    return int(await value(conn, schema, "make_partitions", days_ahead=days_ahead))


async def drop_partitions(conn: AsyncConnection, schema: str, *, keep_s: float) -> list[str]:
    """Drop the oldest partition of history that ended more than *keep_s* seconds ago. Return its name, if any."""
    result = await rows(conn, schema, "drop_partitions", keep_s=keep_s)
    return [row[0] for row in result]


async def compact_partition(conn: AsyncConnection, schema: str) -> list[str]:
    """Reclaim the free space of one partition from which jobs were removed. Return its name, if any."""
    return [row[0] for row in await rows(conn, schema, "compact_partition")]


async def lacks_index(conn: AsyncConnection, schema: str) -> bool:
    """Whether a day of the history is over and not yet indexed by kind and queue."""
    return bool(await value(conn, schema, "lacks_index"))


async def index_day(conn: AsyncConnection, schema: str) -> bool:
    """Index the first such day. Return False if there is none, or if another supervisor does this."""
    return await value(conn, schema, "index_day") is not None


async def prune(conn: AsyncConnection, schema: str, tasks: Sequence[str], *, keep: Keep, limit: int) -> list[int]:
    """Run one batch of each task. Return the rows that each processed, or -1 if another supervisor is running it."""
    result = await rows(conn, schema, "prune", tasks=quoted(tasks), keep=json.dumps(keep), limit=limit)
    return [row[0] for row in result]


async def set_dead_aside(conn: AsyncConnection, schema: str, *, keep: Keep) -> str | None:
    """Set aside the dead or cancelled job that is to be removed first. Return a name for it, if there is one."""
    name: str | None = await value(conn, schema, "set_dead_aside", keep=json.dumps(keep))
    return name
