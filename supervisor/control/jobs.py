"""The commands for jobs, as functions for programs.

    cancel_jobs(conn, job)                                      # the answer of an enqueue, or an id, or several
    cancel_jobs(conn, queue="bulk", older_than=timedelta(days=1))
    cancel_jobs(conn, kind="report", force=True)                # ends running jobs that do not stop within 5 s
    retry_jobs(conn, kind="email.welcome")                      # retries dead jobs
    retry_jobs(conn, failure="3a3b0ba566eb")                    # dead jobs with this failure
    reschedule_jobs(conn, queue="bulk", in_=3600)               # queued jobs are due in an hour
    delete_jobs(conn, key="customer:7")                         # erases jobs, also done ones
    release_order(conn, job)                                    # a dead job holds its ordering key: free the key
    answer_step(conn, job, "charge", again=True)                # a step is in doubt: say what became of it

Each function accepts any connection that `enqueue` takes. With an async connection the caller awaits the answer.

A filter is applied to 1,000 jobs at a time. On an autocommit connection each part is committed by itself. So no
worker waits long, and if the call is interrupted, the parts before stay done. In a transaction all parts belong to
the transaction.

Always true: bad input is refused before any statement is sent. A filter never reaches jobs that were enqueued after
the call began.

Elsewhere: what each command does (job_commands.py); the same as SQL functions, for other languages
(db/schema/functions/081_bulk.sql).
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable, Mapping
from dataclasses import replace
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias, TypeVar, Unpack, overload

from supervisor import adapters
from supervisor.control import paging
from supervisor.control.commands import Answer, JobCommand
from supervisor.control.job_commands import CancelJobs, DeleteJobs, ReleaseOrder, RescheduleJobs, RetryJobs
from supervisor.control.selection import JobFilter, given, with_filter
from supervisor.db.queries import job_commands as commands
from supervisor.db.statements import queue_schema
from supervisor.errors import InvalidJob
from supervisor.model.job_options import MAX_DELAY_S, Enqueued, check_seconds
from supervisor.model.new_job import check_run_at
from supervisor.model.payload import check_key, encode_value
from supervisor.model.steps import MAX_STEP_BYTES

if TYPE_CHECKING:
    from supervisor.adapters.operation import Operation
    from supervisor.model.connections import AsyncUserConn, UserConn

__all__ = [
    "Cancelled",
    "Deleted",
    "Rescheduled",
    "Retried",
    "answer_step",
    "cancel_jobs",
    "delete_jobs",
    "release_order",
    "reschedule_jobs",
    "retry_jobs",
]

JobsOrIds: TypeAlias = "Enqueued | int | Iterable[Enqueued | int]"
T = TypeVar("T")

GRACE_S: Final = 5.0
MAX_GRACE_S: Final = 86_400.0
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


class Rescheduled(NamedTuple):
    """How many jobs `reschedule_jobs` reached.

    Attributes:
        rescheduled: Queued jobs that have a new time.
        waiting: Those of them that may wait beyond it, for a signal, for jobs or for a need. A dry run counts none.
    """

    rescheduled: int
    waiting: int


class Deleted(NamedTuple):
    """How many jobs `delete_jobs` reached.

    Attributes:
        deleted: Jobs that were erased.
        running: Jobs that were left alone because they run. Cancel them, and delete them when they have stopped.
    """

    deleted: int
    running: int


@overload
def cancel_jobs(
    conn: UserConn,
    jobs: JobsOrIds | None = None,
    *,
    force: bool = False,
    grace: timedelta | float = GRACE_S,
    dry_run: bool = False,
    schema: str | None = None,
    **filters: Unpack[JobFilter],
) -> Cancelled: ...
@overload
def cancel_jobs(
    conn: AsyncUserConn,
    jobs: JobsOrIds | None = None,
    *,
    force: bool = False,
    grace: timedelta | float = GRACE_S,
    dry_run: bool = False,
    schema: str | None = None,
    **filters: Unpack[JobFilter],
) -> Coroutine[Any, Any, Cancelled]: ...
@with_filter
def cancel_jobs(
    conn: UserConn | AsyncUserConn,
    jobs: JobsOrIds | None = None,
    *,
    force: bool = False,
    grace: timedelta | float = GRACE_S,
    dry_run: bool = False,
    schema: str | None = None,
    **filters: Unpack[JobFilter],
) -> Cancelled | Coroutine[Any, Any, Cancelled]:
    """Cancel *jobs*, or all jobs that match a filter. Queued jobs leave the queue; running jobs are asked to stop.

    Args:
        conn: Any connection that `enqueue` takes. With an async connection, await the answer.
        jobs: One or several answers of `enqueue`, or ids. Give either jobs or a filter, not both.
        force: If a handler has not stopped after *grace* (seconds or a timedelta), its supervisor ends the worker
            process. Other jobs in that process go back to the queue and are not charged.
        dry_run: Only count the jobs that match the filter.

    Raises:
        InvalidJob: A value is bad, or neither jobs nor a filter is given. It is raised before any statement is sent.
        SchemaMissing: the database is not migrated.
    """
    command = CancelJobs(check_seconds("grace", grace, MAX_GRACE_S, zero=True) if force else None)
    return _give(conn, schema, command, jobs, filters, dry_run, lambda answer: Cancelled(answer.done, answer.asked))


@overload
def retry_jobs(
    conn: UserConn,
    jobs: JobsOrIds | None = None,
    *,
    dry_run: bool = False,
    from_step: str | None = None,
    from_start: bool = False,
    new_keys: bool = False,
    schema: str | None = None,
    **filters: Unpack[JobFilter],
) -> Retried: ...
@overload
def retry_jobs(
    conn: AsyncUserConn,
    jobs: JobsOrIds | None = None,
    *,
    dry_run: bool = False,
    from_step: str | None = None,
    from_start: bool = False,
    new_keys: bool = False,
    schema: str | None = None,
    **filters: Unpack[JobFilter],
) -> Coroutine[Any, Any, Retried]: ...
@with_filter
def retry_jobs(
    conn: UserConn | AsyncUserConn,
    jobs: JobsOrIds | None = None,
    *,
    dry_run: bool = False,
    from_step: str | None = None,
    from_start: bool = False,
    new_keys: bool = False,
    schema: str | None = None,
    **filters: Unpack[JobFilter],
) -> Retried | Coroutine[Any, Any, Retried]:
    """Put dead jobs back into their queues, with their counts reset. With status="cancelled", cancelled jobs.

    The arguments are as for `cancel_jobs`. If *jobs* are given by id and a queued or running job holds the unique key
    of one of them, the database raises a unique violation (23505) and no job is put back.

    Args:
        from_step: A job with steps begins again at this step. It keeps what earlier steps have returned. If it is not
            given, the job begins after the steps that it has finished. Only for jobs that are given by id. If one of
            them has no such step, InvalidJob names the steps that it has, and no job is put back.
        from_start: It begins again at its start.
        new_keys: The stored steps that it repeats then get new keys (`Job.step_key`), so providers do their work again.
            Otherwise a step keeps its key, unless it was compensated or the code has changed its name or item. In
            both cases a repeated transaction writes again, and a repeated gather adds new jobs with new keys.
            `supervisor jobs retry ID --dry-run` lists the steps that would run again.
    """
    if new_keys and from_step is None and not from_start:
        raise InvalidJob("new_keys", "needs from_step or from_start, which say what is repeated")
    if (from_step is not None or from_start) and (jobs is None or (from_step is not None and from_start)):
        raise InvalidJob("from_step", "or from_start is for jobs that are given by id, and not both at once")
    # The default is no filter, so with `kind=None` it cannot retry all dead jobs. Beside ids, only "cancelled" is one.
    if filters.get("status") == "dead" or (jobs is not None and filters.get("status") != "cancelled"):
        filters.pop("status", None)
    step = None if from_step is None else check_key("from_step", from_step)
    command = RetryJobs(step, from_start, all_or_none=jobs is not None, new_keys=new_keys)
    return _give(conn, schema, command, jobs, filters, dry_run, lambda answer: Retried(answer.done, len(answer.left)))


@overload
def reschedule_jobs(
    conn: UserConn,
    jobs: JobsOrIds | None = None,
    *,
    run_at: datetime | None = None,
    in_: timedelta | float | None = None,
    dry_run: bool = False,
    schema: str | None = None,
    **filters: Unpack[JobFilter],
) -> Rescheduled: ...
@overload
def reschedule_jobs(
    conn: AsyncUserConn,
    jobs: JobsOrIds | None = None,
    *,
    run_at: datetime | None = None,
    in_: timedelta | float | None = None,
    dry_run: bool = False,
    schema: str | None = None,
    **filters: Unpack[JobFilter],
) -> Coroutine[Any, Any, Rescheduled]: ...
@with_filter
def reschedule_jobs(
    conn: UserConn | AsyncUserConn,
    jobs: JobsOrIds | None = None,
    *,
    run_at: datetime | None = None,
    in_: timedelta | float | None = None,
    dry_run: bool = False,
    schema: str | None = None,
    **filters: Unpack[JobFilter],
) -> Rescheduled | Coroutine[Any, Any, Rescheduled]:
    """Change when queued jobs are due. A sleep ends then. Jobs that run or have ended are left alone.

    A job never runs before its new time, whatever wakes it. The pause before a step's next try ends as a sleep does; of
    several, only the one that would end first. A job that waits for a signal, a message, a key, other jobs or a
    provider still waits for them, and the time limits of its waits stay as they are.

    The other arguments are as for `cancel_jobs`.

    Args:
        run_at: The new time, with a time zone. Without it and *in_*, or if it is past, the jobs are due now.
        in_: Seconds or a timedelta from now, instead of *run_at*.
    """
    if run_at is not None and in_ is not None:
        raise InvalidJob("run_at", "and in_ exclude each other: give one of the two")
    if run_at is not None:
        run_at = datetime.fromisoformat(check_run_at(run_at))
    command = RescheduleJobs(run_at, None if in_ is None else check_seconds("in_", in_, MAX_DELAY_S, zero=True))

    def result(answer: Answer) -> Rescheduled:
        return Rescheduled(answer.done, sum(one.waits_on for one in answer.moved.values()))

    return _give(conn, schema, command, jobs, filters, dry_run, result)


@overload
def release_order(
    conn: UserConn,
    jobs: JobsOrIds | None = None,
    *,
    schema: str | None = None,
    **filters: Unpack[JobFilter],
) -> int: ...
@overload
def release_order(
    conn: AsyncUserConn,
    jobs: JobsOrIds | None = None,
    *,
    schema: str | None = None,
    **filters: Unpack[JobFilter],
) -> Coroutine[Any, Any, int]: ...
@with_filter
def release_order(
    conn: UserConn | AsyncUserConn,
    jobs: JobsOrIds | None = None,
    *,
    schema: str | None = None,
    **filters: Unpack[JobFilter],
) -> int | Coroutine[Any, Any, int]:
    """Free the ordering keys that dead *jobs* hold (`on_dead="hold"`), so that the next job of each key can run.

    Use it for jobs that will not be retried. If such a job is retried later, it takes its key again.

    Returns:
        How many of the jobs held a key.

    Raises:
        InvalidJob: A value is bad, or neither jobs nor a filter is given. It is raised before any statement is sent.
        SchemaMissing: the database is not migrated.
    """
    return _give(conn, schema, ReleaseOrder(), jobs, filters, False, lambda answer: answer.done)


@overload
def delete_jobs(
    conn: UserConn,
    jobs: JobsOrIds | None = None,
    *,
    dry_run: bool = False,
    schema: str | None = None,
    **filters: Unpack[JobFilter],
) -> Deleted: ...
@overload
def delete_jobs(
    conn: AsyncUserConn,
    jobs: JobsOrIds | None = None,
    *,
    dry_run: bool = False,
    schema: str | None = None,
    **filters: Unpack[JobFilter],
) -> Coroutine[Any, Any, Deleted]: ...
@with_filter
def delete_jobs(
    conn: UserConn | AsyncUserConn,
    jobs: JobsOrIds | None = None,
    *,
    dry_run: bool = False,
    schema: str | None = None,
    **filters: Unpack[JobFilter],
) -> Deleted | Coroutine[Any, Any, Deleted]:
    """Erase jobs with their payloads, steps, logs, results and errors, also from the history. It cannot be undone.

    The arguments are as for `cancel_jobs`. Running jobs are left alone, so check `running` in the answer. Jobs that
    wait for a deleted job that was not done are cancelled, and a gather of a deleted job fails.

    Gathered jobs and follow-ups have the tags of their job. Deleting a queued job adds its follow-up, so repeat a
    delete by tag until it finds nothing.

    A transaction must be READ COMMITTED, and should be short: workers store no log lines until it ends.

    A job with `after_failed="run"` is not cancelled, and one that you enqueue after the delete does not wait. A gather
    that has read the result already does not fail. If the deleted job was queued, the jobs that it gathers are
    cancelled. A caller that waits for its result gets `JobCancelled` or `JobUnknown`. The other jobs of its batch lose
    the log lines that they share with it. Its unique, ordering and concurrency keys are freed.
    """
    return _give(
        conn,
        schema,
        DeleteJobs(),
        jobs,
        filters,
        dry_run,
        lambda answer: Deleted(answer.done, answer.asked + len(answer.left)),
    )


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
    [job_id] = ids_of([job])
    check_key("step", step)
    if again == (value is not _NOT_GIVEN):
        raise InvalidJob("value", "or again=True must be given: one of the two")
    text = None if again else encode_value(value, field="value", max_bytes=MAX_STEP_BYTES, nul=True)
    return adapters.of(conn).run(commands.answer_step(where, job_id, step, text))


def _give(
    conn: UserConn | AsyncUserConn,
    schema: str | None,
    command: JobCommand,
    jobs: JobsOrIds | None,
    filters: Mapping[str, Any],
    dry_run: bool,
    result: Callable[[Answer], T],
) -> T | Coroutine[Any, Any, T]:
    """Carry out *command* for a program. A dry run counts the running jobs as `asked`, and the others as `done`."""
    where, values = queue_schema(schema), given(filters)
    if (jobs is None) != bool(values):
        raise InvalidJob("jobs", "or a filter must be given: one of the two")
    if jobs is not None and dry_run:
        raise InvalidJob("dry_run", "is for filters, not for jobs")
    wanted = command.select(values) if jobs is None else ids_of(jobs)

    def operation() -> Operation[T]:
        answer = Answer()
        if isinstance(wanted, list):
            yield from command.apply(where, wanted, answer)  # in one statement: all of them or none
        elif not dry_run:
            answer = yield from command.carry_out(where, wanted)
        else:
            yield from command.check(where, wanted)
            others = tuple(one for one in wanted.statuses if one != "running")
            answer.done = (yield from paging.count(where, replace(wanted, statuses=others))).total
            if "running" in wanted.statuses:
                answer.asked = (yield from paging.count(where, replace(wanted, statuses=("running",)))).total
        return result(answer)

    return adapters.of(conn).run(operation())


def ids_of(jobs: JobsOrIds) -> list[int]:
    """The ids of *jobs*. Raises InvalidJob."""
    listed: list[Any] = [jobs] if isinstance(jobs, int | Enqueued) else list(jobs)
    ids = [one.id if isinstance(one, Enqueued) else one for one in listed]
    for one in ids:
        if isinstance(one, bool) or not isinstance(one, int) or not 0 < one < 2**63:
            raise InvalidJob("jobs", "must be answers of enqueues, or ids")
    return ids
