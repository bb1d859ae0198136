"""The statements that open, renew, move and close a worker's session, and find the runs that it has lost."""

from collections.abc import Collection, Sequence
from typing import Final

from psycopg import AsyncConnection

from supervisor.core.db.arrays import numbers, quoted, raw_numbers
from supervisor.core.db.connections.service_connection import ServiceConnection, prepared_statement
from supervisor.core.db.fetch import execute, rows
from supervisor.core.model.claims import Ack

SESSION_CLOSED: Final = "QS001"
"""The SQLSTATE of a statement whose session is closed."""


async def open_session(
    conn: AsyncConnection, schema: str, *, session: int, parent: int, name: str, lease_s: float
) -> None:
    """Open *session*. Its lease ends after *lease_s* seconds unless it is renewed."""
    await execute(conn, schema, "open_session", session=session, parent=parent, name=name, lease_s=lease_s)


async def declare_recorded_kinds(conn: AsyncConnection, schema: str, *, session: int, kinds: Collection[str]) -> None:
    """Promise that the worker of *session* records each start of these *kinds*."""
    await execute(conn, schema, "declare_recorded_kinds", session=session, kinds=quoted(kinds))


async def record_starts(
    conn: ServiceConnection,
    schema: str,
    *,
    session: int,
    runs: Sequence[tuple[int, int]],
    finished: Ack | None = None,
    keep: int = 0,
) -> set[tuple[int, int]]:
    """Note that *runs* (id, token) are about to start, and return those that may. Also acknowledge a *finished* job."""
    latest = dict(sorted(runs))  # of several runs of a job only the latest can have a lease
    parameters = {"session": session, "ids": raw_numbers([*latest]), "claims": raw_numbers([*latest.values()])}
    if finished is not None:
        parameters |= {"id": finished.id, "token": finished.token, "took": finished.took_s, "keep": keep}
    statement = prepared_statement("record_starts" if finished is None else "finish_and_record_starts", schema)
    return {(job_id, latest[job_id]) for (job_id,) in await conn.fetch(statement, parameters)}


async def close_session(conn: AsyncConnection, schema: str, *, session: int) -> None:
    """Close *session*. The next sweep releases the jobs that it still holds, without a charge."""
    await execute(conn, schema, "close_session", session=session)


async def move_session(
    conn: AsyncConnection,
    schema: str,
    *,
    old: int,
    new: int,
    parent: int,
    name: str,
    lease_s: float,
    held: Sequence[tuple[int, int]],
) -> set[int]:
    """Move the jobs of *held* (id, token) from session *old* to *new*. Return the ids that were moved."""
    held = list(dict(sorted(held)).items())
    result = await rows(
        conn,
        schema,
        "move_session",
        old=old,
        new=new,
        parent=parent,
        name=name,
        lease_s=lease_s,
        ids=numbers(job_id for job_id, _ in held),
        claims=numbers(token for _, token in held),
    )
    return {row[0] for row in result}


async def reclaim(conn: AsyncConnection, schema: str, *, session: int, runs: Sequence[tuple[int, int]]) -> set[int]:
    """Lease the jobs of *runs* (id, token) to *session* again. Return the ids that it holds now."""
    ids, tokens = zip(*runs, strict=True)
    return {
        row[0] for row in await rows(conn, schema, "reclaim", session=session, ids=numbers(ids), claims=numbers(tokens))
    }


async def renew(conn: AsyncConnection, schema: str, *, sessions: Sequence[int], lease_s: float) -> set[int]:
    """Renew the leases of *sessions* to *lease_s* seconds from now. Sessions missing in the answer are closed."""
    result = await rows(conn, schema, "renew", ids=numbers(sessions), lease_s=lease_s)
    return {row[0] for row in result}


async def suspect_at_risk(conn: AsyncConnection, schema: str) -> bool:
    """Whether a suspect was on a lost machine, and would be dead if it were on another."""
    [(at_risk,)] = await rows(conn, schema, "suspect_at_risk")
    return bool(at_risk)


async def find_unstored_runs(
    conn: AsyncConnection, schema: str, runs: Sequence[tuple[int, int, bool]]
) -> set[tuple[int, int]]:
    """Find runs whose outcomes were certainly not stored, after the response to that statement was lost.

    Each of *runs* is (id, token, whether its result removes the job from the table). Returns (id, token) pairs.
    """
    result = await rows(
        conn,
        schema,
        "overtaken",
        ids=numbers(run[0] for run in runs),
        claims=numbers(run[1] for run in runs),
        gone=[run[2] for run in runs],
    )
    return {(row[0], row[1]) for row in result}
