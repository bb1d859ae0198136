"""The statements that request the stack of a running job, and that store and read the answer.

Elsewhere: the table (core/features/stacks/sql/stack_requests.sql).
"""

from datetime import datetime
from typing import Any, NamedTuple

from psycopg import AsyncConnection

from supervisor.core.adapters.operation import Operation
from supervisor.core.db.fetch import rows
from supervisor.core.db.sending import ask, parse_timestamp, send


class StackLookup(NamedTuple):
    """A job's state, its worker and supervisor if it runs, and the latest answer (JSON text) about this run."""

    status: str
    worker: str | None
    version: str | None
    alive: bool
    now: datetime
    answered_at: datetime | None
    answer: str | None


def request(schema: str, job_id: int) -> Operation[None]:
    """Request the job's stack. Its supervisor is notified at the commit."""
    yield from ask(schema, "ask_stack", id=job_id)


def look_up(schema: str, job_id: int) -> Operation[StackLookup | None]:
    """Read the job's state and latest answer, or None if the job does not exist."""
    for status, worker, version, alive, now, at, answer in (yield from ask(schema, "stack_of", id=job_id)):
        return StackLookup(status, worker, version, alive, datetime.fromisoformat(now), parse_timestamp(at), answer)
    return None


def pause(schema: str, seconds: float) -> Operation[None]:
    """Sleep on the server, which works with every driver and through poolers."""
    yield from send(schema, "select 1 from pg_sleep(%s::float8)", seconds)


async def open_requests(conn: AsyncConnection[Any], schema: str, *, most: int) -> list[int]:
    """The ids of the jobs with an unanswered request."""
    return [job_id for (job_id,) in await rows(conn, schema, "open_stack_questions", most=most)]


async def store(conn: AsyncConnection[Any], *, schema: str, run: tuple[int, int], answer: str) -> None:
    """Store *answer* (JSON text) about a *run*: the id of its job, and its token."""
    await rows(conn, schema, "store_stack", id=run[0], claims=run[1], answer=answer)
