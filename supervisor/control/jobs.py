"""Cancel or retry jobs from a program, by their ids or by a filter.

    cancel_jobs(conn, job)                                      # the answer of an enqueue, or an id, or several
    cancel_jobs(conn, queue="bulk", older_than=timedelta(days=1))
    cancel_jobs(conn, kind="report", force=True)                # ends running jobs that do not stop within 5 s
    retry_jobs(conn, kind="email.welcome")                      # retries dead jobs
    retry_jobs(conn, failure="3a3b0ba566eb")                    # dead jobs with this failure
    release_order(conn, job)                                    # a dead job holds its ordering key: free the key
    answer_step(conn, job, "charge", again=True)                # a step is in doubt: say what became of it

Each function accepts any connection that `enqueue` takes. With an async connection the caller awaits the answer.

A filter is applied in batches of 1,000 jobs. On an autocommit connection each batch is committed by itself. So no
worker waits long, and if the call is interrupted, the batches before stay done. In a transaction all batches are part
of the transaction.

Always true: bad input is refused before any statement is sent. A filter never reaches jobs that were enqueued after
the call began.

Elsewhere: the statements (db/queries/job_commands.py); the same as SQL functions, for other languages
(db/schema/functions/081_bulk.sql); the command `supervisor jobs cancel` (cli/job_commands.py).
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Coroutine, Iterable
from dataclasses import replace
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple, TypeAlias, overload

from supervisor import adapters
from supervisor.db.queries import job_commands as commands
from supervisor.db.queries.failures import check_failure
from supervisor.db.queries.operator import Filter
from supervisor.db.statements import queue_schema
from supervisor.errors import InvalidJob
from supervisor.model.job_options import Enqueued, check_seconds
from supervisor.model.payload import check_key, check_name, encode_value
from supervisor.model.steps import MAX_STEP_BYTES

if TYPE_CHECKING:
    from supervisor.adapters.operation import Operation
    from supervisor.adapters.protocols import AsyncUserConn, UserConn

__all__ = ["Cancelled", "Retried", "answer_step", "cancel_jobs", "release_order", "retry_jobs"]

JobsOrIds: TypeAlias = "Enqueued | int | Iterable[Enqueued | int]"
Living: TypeAlias = Literal["queued", "running"]
Ended: TypeAlias = Literal["dead", "cancelled"]

GRACE_S: Final = 5.0
MAX_GRACE_S: Final = 86_400.0
MAX_AGE_S: Final = 100 * 366 * 86_400.0
_NOT_GIVEN: Final = object()


class Cancelled(NamedTuple):
    """How many jobs `cancel_jobs` reached.

    Attributes:
        cancelled: Queued jobs that were taken out of the queue.
        asked: Running jobs whose handlers are being asked to stop. They never go back to the queue.
    """

    cancelled: int
    asked: int


class Retried(NamedTuple):
    """How many jobs `retry_jobs` reached.

    Attributes:
        retried: Jobs that were put back into their queues, with their counts reset.
        taken: Jobs that were left alone because a queued or running job holds their unique key. This is counted only
            for a filter. If jobs are given by id, it is an error.
    """

    retried: int
    taken: int


@overload
def cancel_jobs(
    conn: UserConn,
    jobs: JobsOrIds | None = None,
    *,
    kind: str | None = None,
    queue: str | None = None,
    status: Living | None = None,
    older_than: timedelta | float | None = None,
    key: str | None = None,
    force: bool = False,
    grace: timedelta | float = GRACE_S,
    dry_run: bool = False,
    schema: str | None = None,
) -> Cancelled: ...
@overload
def cancel_jobs(
    conn: AsyncUserConn,
    jobs: JobsOrIds | None = None,
    *,
    kind: str | None = None,
    queue: str | None = None,
    status: Living | None = None,
    older_than: timedelta | float | None = None,
    key: str | None = None,
    force: bool = False,
    grace: timedelta | float = GRACE_S,
    dry_run: bool = False,
    schema: str | None = None,
) -> Coroutine[Any, Any, Cancelled]: ...
def cancel_jobs(
    conn: UserConn | AsyncUserConn,
    jobs: JobsOrIds | None = None,
    *,
    kind: str | None = None,
    queue: str | None = None,
    status: Living | None = None,
    older_than: timedelta | float | None = None,
    key: str | None = None,
    force: bool = False,
    grace: timedelta | float = GRACE_S,
    dry_run: bool = False,
    schema: str | None = None,
) -> Cancelled | Coroutine[Any, Any, Cancelled]:
    """Cancel *jobs*, or all jobs that match a filter. Queued jobs leave the queue; running jobs are asked to stop.

    Args:
        conn: Any connection that `enqueue` takes. With an async connection, await the answer.
        jobs: One or several answers of `enqueue`, or ids. Give either jobs or a filter, not both.
        kind, queue: Only jobs of this kind, only jobs in this queue.
        status: Only "queued" or only "running" jobs.
        older_than: Only jobs that were enqueued longer ago than this; seconds or a timedelta.
        key: Only jobs with this unique, ordering, concurrency or rate key.
        force: If a handler has not stopped after *grace* (seconds or a timedelta), its supervisor ends the worker
            process. Other jobs in that process go back to the queue and are not charged.
        dry_run: Only count the jobs that match the filter.

    Raises:
        InvalidJob: A value is bad, or neither jobs nor a filter is given. It is raised before any statement is sent.
        SchemaMissing: the database is not migrated.
    """
    where = queue_schema(schema)
    kill_s = check_seconds("grace", grace, MAX_GRACE_S, zero=True) if force else None
    wanted = _filter(jobs, kind, queue, status, ("queued", "running"), older_than, key, dry_run=dry_run)
    ids = [] if jobs is None else _ids(jobs)

    def operation() -> Operation[Cancelled]:
        if wanted is None:
            return _became((yield from commands.cancel(where, ids, kill_s=kill_s)).values())
        upto = yield from commands.last_id(where)
        if dry_run:
            counts = dict.fromkeys(("queued", "running"), 0)
            for one in wanted.statuses:
                counts[one] = yield from _count(where, replace(wanted, statuses=(one,)), upto)
            return Cancelled(counts["queued"], counts["running"])
        became: list[str] = []

        def page(found: list[int]) -> Operation[None]:
            became.extend((yield from commands.cancel(where, found, kill_s=kill_s)).values())

        yield from commands.for_each(where, wanted, upto, page)
        return _became(became)

    return adapters.of(conn).run(operation())


@overload
def retry_jobs(
    conn: UserConn,
    jobs: JobsOrIds | None = None,
    *,
    kind: str | None = None,
    queue: str | None = None,
    status: Ended = "dead",
    older_than: timedelta | float | None = None,
    key: str | None = None,
    failure: str | None = None,
    dry_run: bool = False,
    from_step: str | None = None,
    from_start: bool = False,
    schema: str | None = None,
) -> Retried: ...
@overload
def retry_jobs(
    conn: AsyncUserConn,
    jobs: JobsOrIds | None = None,
    *,
    kind: str | None = None,
    queue: str | None = None,
    status: Ended = "dead",
    older_than: timedelta | float | None = None,
    key: str | None = None,
    failure: str | None = None,
    dry_run: bool = False,
    from_step: str | None = None,
    from_start: bool = False,
    schema: str | None = None,
) -> Coroutine[Any, Any, Retried]: ...
def retry_jobs(
    conn: UserConn | AsyncUserConn,
    jobs: JobsOrIds | None = None,
    *,
    kind: str | None = None,
    queue: str | None = None,
    status: Ended = "dead",
    older_than: timedelta | float | None = None,
    key: str | None = None,
    failure: str | None = None,
    dry_run: bool = False,
    from_step: str | None = None,
    from_start: bool = False,
    schema: str | None = None,
) -> Retried | Coroutine[Any, Any, Retried]:
    """Put dead jobs back into their queues, with their counts reset. With status="cancelled", cancelled jobs.

    The arguments are as for `cancel_jobs`. If *jobs* are given by id and a queued or running job holds the unique key
    of one of them, the database raises a unique violation (23505) and no job is put back.

    Args:
        failure: Only dead jobs with this failure, as `supervisor jobs failures` names it.
        from_step: A job with steps begins again at this step. It keeps what earlier steps have returned. If it is not
            given, the job begins after the steps that it has finished. Only for jobs that are given by id. If one of
            them has no such step, InvalidJob names the steps that it has, and no job is put back.
        from_start: It begins again at its start.
    """
    where = queue_schema(schema)
    start = _start(jobs, from_step, from_start)
    if failure is not None:
        check_failure("failure", failure)
        if status == "cancelled":
            raise InvalidJob("failure", "is for dead jobs, not for cancelled ones")
    also = status == "cancelled" or failure is not None
    wanted = _filter(jobs, kind, queue, status, ("dead", "cancelled"), older_than, key, also=also, dry_run=dry_run)
    if wanted is not None:
        wanted = replace(wanted, failure=failure)
    ids = [] if jobs is None else _ids(jobs)

    def operation() -> Operation[Retried]:
        if wanted is None:
            return Retried(len((yield from commands.put_back(where, ids, start))), 0)
        upto = yield from commands.last_id(where)
        if dry_run:
            return Retried((yield from _count(where, wanted, upto)), 0)
        retried = taken = 0

        def page(found: list[int]) -> Operation[None]:
            nonlocal retried, taken
            back, left = yield from commands.retry(where, found)
            retried, taken = retried + len(back), taken + len(left)

        yield from commands.for_each(where, wanted, upto, page)
        return Retried(retried, taken)

    return adapters.of(conn).run(operation())


@overload
def release_order(conn: UserConn, jobs: JobsOrIds, *, schema: str | None = None) -> int: ...
@overload
def release_order(conn: AsyncUserConn, jobs: JobsOrIds, *, schema: str | None = None) -> Coroutine[Any, Any, int]: ...
def release_order(
    conn: UserConn | AsyncUserConn, jobs: JobsOrIds, *, schema: str | None = None
) -> int | Coroutine[Any, Any, int]:
    """Free the ordering keys that dead *jobs* hold (`on_dead="hold"`), so that the next job of each key can run.

    Use it for jobs that will not be retried. If such a job is retried later, it takes its key again.

    Returns:
        How many of the jobs held a key.

    Raises:
        InvalidJob: *jobs* are not answers of `enqueue` or ids. It is raised before any statement is sent.
        SchemaMissing: the database is not migrated.
    """
    where = queue_schema(schema)
    ids = _ids(jobs)

    def operation() -> Operation[int]:
        return len((yield from commands.release_order(where, ids)))

    return adapters.of(conn).run(operation())


@overload
def answer_step(
    conn: UserConn,
    job: Enqueued | int,
    step: str,
    value: object = ...,
    *,
    again: bool = False,
    schema: str | None = None,
) -> bool: ...
@overload
def answer_step(
    conn: AsyncUserConn,
    job: Enqueued | int,
    step: str,
    value: object = ...,
    *,
    again: bool = False,
    schema: str | None = None,
) -> Coroutine[Any, Any, bool]: ...
def answer_step(
    conn: UserConn | AsyncUserConn,
    job: Enqueued | int,
    step: str,
    value: object = _NOT_GIVEN,
    *,
    again: bool = False,
    schema: str | None = None,
) -> bool | Coroutine[Any, Any, bool]:
    """Say what became of a step, and put its dead job back into the queue.

    The step is in doubt, or it has failed, or it ran but its value cannot be stored or read. An answer can be corrected
    until the job has begun another step with it.

    Args:
        job: The answer of `enqueue`, or the id.
        step: The name of the step. If it was used several times: name, "#" and number, as in "ship#2".
        value: What the step has returned. The job gets it, and the step does not run again.
        again: The step has had no effect: run it again.

    Returns:
        False if the job is not dead.

    Raises:
        InvalidJob: A value is bad, or not exactly one of *value* and *again* is given. Nothing was sent. Or the job has
            no such step; the error names the steps that can be answered. The caller's transaction goes on.
    """
    where = queue_schema(schema)
    [job_id] = _ids([job])
    check_key("step", step)
    if again == (value is not _NOT_GIVEN):
        raise InvalidJob("value", "or again=True must be given: one of the two")
    text = None if again else encode_value(value, field="value", max_bytes=MAX_STEP_BYTES, nul=True)
    return adapters.of(conn).run(commands.answer_step(where, job_id, step, text))


def _start(jobs: JobsOrIds | None, from_step: str | None, from_start: bool) -> commands.Start | None:
    if from_step is None and not from_start:
        return None
    if jobs is None or (from_step is not None and from_start):
        raise InvalidJob("from_step", "or from_start is for jobs that are given by id, and not both at once")
    return commands.Start(None if from_step is None else check_key("from_step", from_step))


def _became(words: Iterable[str]) -> Cancelled:
    counts = Counter(words)
    return Cancelled(counts["cancelled"], counts["asked"])


def _count(schema: str, wanted: Filter, upto: int) -> Operation[int]:
    total, _ = yield from commands.count(schema, wanted, upto, most=sys.maxsize)
    return total


def _filter(
    jobs: object,
    kind: str | None,
    queue: str | None,
    status: str | None,
    allowed: tuple[str, ...],
    older_than: object,
    key: str | None,
    *,
    also: bool = False,
    dry_run: bool,
) -> Filter | None:
    given = any(value is not None for value in (kind, queue, older_than, key))
    given = given or (status is not None if "queued" in allowed else also)
    if (jobs is None) != given:
        raise InvalidJob("jobs", "or a filter must be given: one of the two")
    if jobs is not None:
        if dry_run:
            raise InvalidJob("dry_run", "is for filters, not for jobs")
        return None
    if kind is not None:
        check_name("kind", kind)
    if queue is not None:
        check_name("queue", queue)
    if key is not None:
        check_key("key", key)
    if status is not None and status not in allowed:
        raise InvalidJob("status", f"must be one or more of {', '.join(allowed)}")
    older_s = None if older_than is None else check_seconds("older_than", older_than, MAX_AGE_S, zero=True)
    statuses = allowed if status is None else (status,)
    return Filter(statuses, queue, kind, older_s=older_s, key=key)


def _ids(jobs: JobsOrIds) -> list[int]:
    listed: list[Any] = [jobs] if isinstance(jobs, int | Enqueued) else list(jobs)
    ids = [one.id if isinstance(one, Enqueued) else one for one in listed]
    for one in ids:
        if isinstance(one, bool) or not isinstance(one, int) or not 0 < one < 2**63:
            raise InvalidJob("jobs", "must be answers of enqueues, or ids")
    return ids
