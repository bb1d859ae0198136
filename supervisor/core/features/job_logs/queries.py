"""The SQL statements that store the logs of runs and read the logs of a job.

Elsewhere: which lines are kept, and their format (model.py); when they are stored (worker.py).
"""

import json
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from psycopg import AsyncConnection, Connection

from supervisor.core.db.arrays import numbers, quoted
from supervisor.core.db.fetch import rows, rows_sync
from supervisor.core.features.job_logs.model import LogLine, read_lines
from supervisor.core.runtime.encryption import key_id_of, seal, unseal

MAX_LOGGED_RUNS: Final = 20
"""The most runs of one job whose logs are kept."""


class SharedCall(NamedTuple):
    """One call of a batch handler: a unique id, and the ids of its jobs."""

    id: int
    jobs: tuple[int, ...]


class LogNote(NamedTuple):
    """What a worker has to store about one run. `lines` is the text of an excerpt."""

    id: int
    token: int
    attempt: int
    logged: int
    lines: str
    call: SharedCall | None = None


class RunLog(NamedTuple):
    """The log of one run of a job.

    Attributes:
        token: Identifies the run. Several runs may have the same attempt.
        logged: How many lines it logged, including omitted ones.
        key_id: The encryption key's id if the lines were not decrypted. `lines` is then empty.
    """

    token: int
    attempt: int
    worker: str
    logged: int
    key_id: str | None
    lines: list[LogLine]


async def store_logs(
    conn: AsyncConnection[Any], schema: str, notes: Sequence[LogNote], *, worker: str, for_s: float
) -> None:
    """Store the non-empty *notes* for *for_s* seconds, encrypted if this process has keys. Safe to retry."""
    ids, tokens, attempts, logged, lines, shared_calls = zip(*notes, strict=True)
    calls = dict(filter(None, shared_calls))
    await rows(
        conn,
        schema,
        "store_logs",
        worker=worker,
        for_s=for_s,
        most=MAX_LOGGED_RUNS,
        ids=numbers(ids),
        claims=numbers(tokens),
        attempts=numbers(attempts),
        logged=numbers(logged),
        lines=quoted(map(seal, lines)),
        calls=numbers(call and call.id for call in shared_calls) if calls else None,
        members=numbers(job for jobs in calls.values() for job in jobs),
        member_calls=numbers(call for call, jobs in calls.items() for _ in jobs),
    )


def job_logs(conn: Connection[Any], schema: str, job_id: int, *, decrypt: bool = False) -> list[RunLog]:
    """The logs of a job's runs, the oldest first. With *decrypt* it may raise CannotDecrypt."""
    if not 0 < job_id < 2**63:
        return []
    logs = []
    for token, attempt, worker, logged, stored in rows_sync(conn, schema, "job_logs", id=job_id, most=MAX_LOGGED_RUNS):
        text = unseal(stored) if decrypt else stored
        key_id = key_id_of(json.loads(text))
        logs.append(RunLog(token, attempt, worker, logged, key_id, [] if key_id else read_lines(text)))
    return logs[::-1]
