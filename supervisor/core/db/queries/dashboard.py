"""The dashboard's queries, other than lists of jobs. Their cost does not depend on the number of jobs.

    workers, job_summaries, worker_of_job  which worker runs which job
    counts_per_minute                      how many jobs ended in which way, for each minute

Always true: each statement limits the rows that it reads, not only those that it returns. None counts all rows or skips
rows by an offset.

Elsewhere: connections (operator.py, core/db/connections/dashboard_pool.py); numbers of jobs per queue (status.py);
lists of jobs (finding.py).
"""

import json
from collections.abc import Iterable, Sequence
from datetime import datetime
from typing import Any, Final, NamedTuple

from psycopg import Connection

from supervisor.core.db.fetch import rows_sync
from supervisor.core.db.statements import statement

_MAX_WORKERS: Final = 2_000
_PAYLOAD_BYTES: Final = 8_192


class PayloadStart(NamedTuple):
    """How a payload begins. `text` is None if it is too large to read for a list."""

    bytes: int
    text: str | None
    encrypted: bool


def payload_previews(conn: Connection, schema: str, ids: Sequence[int], chars: int = 200) -> dict[int, PayloadStart]:
    """The first *chars* characters of the payloads of *ids*, as far as they are kept."""
    rows = rows_sync(conn, schema, "payload_starts", ids=list(ids), chars=chars, most=_PAYLOAD_BYTES)
    return {row[0]: PayloadStart(*row[1:]) for row in rows}


def ids_with_new_idempotency_keys(conn: Connection, schema: str, ids: Sequence[int]) -> set[int]:
    """Those of *ids* whose plain retry may repeat a step with a new idempotency key."""
    return {row[0] for row in rows_sync(conn, schema, "with_new_keys", ids=list(ids))}


def now(conn: Connection, schema: str) -> int:
    """The database's time, in seconds since 1970."""
    return int(rows_sync(conn, schema, "whole_seconds")[0][0])


class WorkerRow(NamedTuple):
    """A worker with an open session. `doing` says what it runs, as its supervisor has reported it."""

    parent: int | None
    name: str
    opened_at: datetime
    lease_left_s: float
    seen_ago_s: float | None
    doing: Any


def workers(conn: Connection, schema: str) -> list[WorkerRow]:
    """The workers whose sessions are open."""
    return [WorkerRow(*row) for row in rows_sync(conn, schema, "workers", limit=_MAX_WORKERS)]


class JobSummary(NamedTuple):
    """The kind, queue and counts of a queued or running job."""

    id: int
    kind: str
    queue: str
    attempts: int
    max_attempts: int
    crashes: int


def job_summaries(conn: Connection, schema: str, ids: Sequence[int]) -> dict[int, JobSummary]:
    """The jobs of *ids* that are queued or running, by id."""
    return {row[0]: JobSummary(*row) for row in rows_sync(conn, schema, "named_jobs", ids=list(ids))}


class JobHolder(NamedTuple):
    """The worker that runs a job. `doing` is what was reported about the job."""

    worker: str
    lease_until: datetime
    started_at: datetime | None
    doing: Any


def worker_of_job(conn: Connection, schema: str, job_id: int) -> JobHolder | None:
    """The worker that runs a job. None if the job does not run."""
    rows = rows_sync(conn, schema, "holder", id=job_id)
    return JobHolder(*rows[0]) if rows else None


class MinuteCount(NamedTuple):
    """How many jobs of one queue ended in one way in one minute; minute 0 is the oldest."""

    queue: str
    event: str
    minute: int
    jobs: int


def counts_per_minute(
    conn: Connection, schema: str, *, minutes: int, queues: Iterable[str] | None = None
) -> list[MinuteCount]:
    """The counts of the last *minutes* for each of *queues*. None: for all queues together, under the name ''."""
    names = None if queues is None else list(queues)
    return [MinuteCount(*row) for row in rows_sync(conn, schema, "tally_lines", minutes=minutes, queues=names)]


def recent_failures(conn: Connection, schema: str, *, minutes: int, limit: int) -> list[MinuteCount]:
    """The failures of the last *minutes* according to the latest *limit* dead and retried jobs themselves."""
    return [MinuteCount(*row) for row in rows_sync(conn, schema, "recent_failures", minutes=minutes, most=limit)]


def announce_viewer(conn: Connection, schema: str, *, seconds: float) -> None:
    """Tell all supervisors that a page is being watched for *seconds*, so that they report running jobs at once."""
    conn.execute(statement("look", schema), {"seconds": seconds})


def note_submission(conn: Connection, schema: str, key: str, answer: object = None) -> bool:
    """Begin the record of a form, and return whether it is new. With an *answer*, store that in the record."""
    value = None if answer is None else json.dumps(answer)
    return bool(rows_sync(conn, schema, "note_submission", name=key, value=value)[0][0])


def submission_answer(conn: Connection, schema: str, key: str) -> Any:
    """The stored answer to a form, or None."""
    return next((row[0] for row in rows_sync(conn, schema, "submission_answer", name=key)), None)


def take_turn(conn: Connection, schema: str, noun: str) -> None:
    """Keep other forms for things of this sort waiting until the transaction ends."""
    rows_sync(conn, schema, "take_turn", name=f"{schema} {noun}")


class JobVersion(NamedTuple):
    """What a command for a job depends on. `payload_digest` is None if the payload is large, or is not kept."""

    id: int
    status: str
    finished_at: datetime | None
    run_at: datetime
    queue: str
    priority: int
    payload_digest: str | None


def job_versions(conn: Connection, schema: str, ids: Sequence[int]) -> list[JobVersion]:
    """The versions of those of *ids* that exist."""
    return [JobVersion(*row) for row in rows_sync(conn, schema, "job_versions", ids=list(ids), most=_PAYLOAD_BYTES)]


def job_groups(conn: Connection, schema: str, ids: Sequence[int]) -> list[tuple[str, str, str, int, int]]:
    """Each kind, status and error among *ids*, its number of jobs, and how many were cancelled before they were due."""
    return [(row[0], row[1], row[2], row[3], row[4]) for row in rows_sync(conn, schema, "job_groups", ids=list(ids))]
