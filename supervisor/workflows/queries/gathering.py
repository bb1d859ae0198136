"""The SQL statements of `job.gather`, with one operation for each. A *member* is one of the gathered jobs.

Elsewhere: the SQL functions (workflows/sql/child_jobs.sql); the caller (workflows/calls/gather.py).
"""

from collections.abc import Sequence
from typing import NamedTuple

from supervisor.core.adapters.operation import Operation
from supervisor.core.db.arrays import numbers, quoted
from supervisor.core.db.sending import array, ask
from supervisor.core.runtime.encryption import unseal


class GatheredJob(NamedTuple):
    """The outcome of a gathered job.

    Attributes:
        kind, status: None if its record has been deleted.
        value: Its result as JSON text, or None if none is stored.
        is_result_pending: Whether its worker has yet to store the result.
        lossless_result_json: Its result as a step would record it, if *value* may have lost something.
        unset: The note of the fields in that result that were not set, as it is stored.
    """

    id: int
    kind: str | None
    status: str | None
    value: str | None
    reason: str | None
    error: str | None
    is_result_pending: bool = False
    lossless_result_json: str | None = None
    unset: str | None = None


class Deadlock(NamedTuple):
    """A deadlock: a member that waits for the job that gathers it, and the `ordering_key` involved, if any."""

    member: int
    ordering_key: str | None


def resume(schema: str, session: int, job_id: int, token: int, name: str, number: int) -> Operation[bool | None]:
    """Lock the job and repair its links. Return whether the gather has members, or None if the lease is lost."""
    [row] = yield from ask(schema, "resume_gather", session=session, id=job_id, claims=token, name=name, number=number)
    return None if row[0] is None else bool(row[0])


def start(
    schema: str, job_id: int, name: str, number: int, members: Sequence[int], seeds: Sequence[str | None]
) -> Operation[Deadlock | None]:
    """Store *members*. One that already existed has no seed. After a `Deadlock`, the caller must roll back."""
    rows = yield from ask(
        schema, "start_gather", id=job_id, name=name, number=number, members=numbers(members), seeds=quoted(seeds)
    )
    return Deadlock(*rows[0]) if rows else None


def members(schema: str, job_id: int, name: str, number: int) -> Operation[list[int]]:
    """The members of an unfinished gather, in order."""
    return [row[0] for row in (yield from ask(schema, "gather_members", id=job_id, name=name, number=number))]


def read_outcomes(schema: str, job_id: int, ids: Sequence[int]) -> Operation[list[GatheredJob]]:
    """The outcomes of as many of *ids*, in order, as fit into one reply. Their values may be encrypted."""
    return [GatheredJob(*row) for row in (yield from ask(schema, "gathered_results", id=job_id, members=numbers(ids)))]


def decrypt_results(children: Sequence[GatheredJob]) -> list[GatheredJob]:
    """Return *children* with decrypted values. Raises CannotDecrypt."""
    return [
        job._replace(
            value=job.value and unseal(job.value),
            lossless_result_json=job.lossless_result_json and unseal(job.lossless_result_json),
        )
        for job in children
    ]


def kinds(schema: str, ids: Sequence[int]) -> Operation[dict[int, str]]:
    """The kinds of the jobs *ids*, omitting jobs that no longer exist."""
    return {row[0]: row[1] for row in (yield from ask(schema, "gathered_kinds", ids=numbers(ids)))}


def kinds_with_priority(schema: str, candidates: Sequence[str]) -> Operation[set[str]]:
    """The kinds among *candidates* whose handlers have declared a priority in the database."""
    return {row[0] for row in (yield from ask(schema, "kinds_with_priority", kinds=array(candidates)))}


def limit_lock_wait(schema: str, ms: int) -> Operation[None]:
    """Set the lock timeout to *ms* for the rest of the transaction."""
    yield from ask(schema, "limit_lock_wait", ms=str(ms))
