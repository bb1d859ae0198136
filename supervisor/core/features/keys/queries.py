"""The SQL statements for priorities at keys."""

from psycopg import AsyncConnection

from supervisor.core.db.fetch import rows


async def declare_ageing(conn: AsyncConnection, schema: str, *, ageing_s: float) -> None:
    """Let a job that has waited for *ageing_s* seconds pass its key ahead of more urgent ones, now and then."""
    await rows(conn, schema, "declare_key_ageing", seconds=ageing_s)
