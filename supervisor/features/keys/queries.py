"""The SQL statements for priorities at keys."""

from psycopg import AsyncConnection

from supervisor.db.fetch import rows


async def declare_priority(conn: AsyncConnection, schema: str, *, ageing_s: float, ttl_s: float) -> None:
    """Make keys follow priorities for the next *ttl_s* seconds."""
    await rows(conn, schema, "declare_key_priority", seconds=ageing_s, ttl_s=ttl_s)


async def ignored_priority(conn: AsyncConnection, schema: str) -> tuple[int, str] | None:
    """A job that waits behind a less urgent one, and the name of the option that causes this."""
    return next(((job_id, option) for job_id, option in await rows(conn, schema, "ignored_priority")), None)
