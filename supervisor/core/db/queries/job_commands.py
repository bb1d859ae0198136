"""The statements of operators' commands, such as retry and cancel. Each is an operation on one batch of job ids.

Elsewhere: what a command does to a job (functions/080_job_commands.sql); finding jobs by a filter (finding.py); the
only caller (core/control/).
"""

import json
from collections.abc import Collection, Sequence
from datetime import datetime
from typing import Final, LiteralString, NamedTuple

from supervisor.core.adapters.operation import Operation, Rows, RunAtomically, database_message, sqlstate
from supervisor.core.db.arrays import numbers
from supervisor.core.db.sending import ask, retry_on_deadlock, send
from supervisor.core.runtime.encryption import seal
from supervisor.errors import InvalidJob

_KEY_TAKEN: Final = "23505"
_NO_STEP: Final = "22023"


def count_retry_outcomes(schema: str, ids: Sequence[int]) -> Operation[tuple[int, int]]:
    """How many of the retried jobs *ids* have succeeded, and how many have failed again."""
    [row] = yield from ask(schema, "retried", ids=numbers(ids))
    return row[0], row[1]


def cancel(
    schema: str, ids: Sequence[int], *, kill_s: float | None = None, skip_compensation: bool = False
) -> Operation[dict[int, str]]:
    """Cancel jobs. Return for each id "cancelled", or "asked" if it runs and its handler is being asked to stop.

    A held workflow is "recorded". An id is missing if the job had finished. If a handler still runs after *kill_s*
    seconds, its worker is killed. None: it is never killed.
    """
    function = "cancel_without_cleanup" if skip_compensation else "cancel_job"
    rows = yield from retry_on_deadlock(lambda: ask(schema, function, ids=numbers(ids), kill_after_s=kill_s))
    return {row[0]: row[1] for row in rows}


class RestartPoint(NamedTuple):
    """Where retried workflows begin again, and whether they keep or repeat dependent work. By default they resume."""

    step: str | None = None
    from_start: bool = False
    new_keys: bool = False
    dependent: str | None = None


_RESUME: Final = RestartPoint()


def retry(schema: str, ids: Sequence[int], start: RestartPoint = _RESUME) -> Operation[tuple[list[int], list[int]]]:
    """Put dead or cancelled jobs back into their queues, with their counts reset.

    Returns:
        The ids that were put back, and the ids whose unique key a queued or running job holds. An id in neither list
        was not dead or cancelled, or stays dead with its workflow.
    """
    try:
        requeued: list[int] = yield RunAtomically(retry_all_or_none(schema, ids, start))
        return requeued, []
    except Exception as error:
        if sqlstate(error) != _KEY_TAKEN:
            raise
    if len(ids) == 1:
        return [], list(ids)
    ids, middle = sorted(ids), len(ids) // 2  # workflows before their child jobs
    requeued, conflicts = yield from retry(schema, ids[:middle], start)
    remaining_ids = yield from without_children_of_failed(schema, ids[middle:], set(ids[:middle]))
    other_requeued, other_conflicts = yield from retry(schema, remaining_ids, start)
    return requeued + other_requeued, conflicts + other_conflicts


def retry_all_or_none(schema: str, ids: Sequence[int], start: RestartPoint = _RESUME) -> Operation[list[int]]:
    """Do what `retry` does, but for all jobs or none. If a unique key is taken, the database raises error 23505.

    Raises InvalidJob if one of them has no such step.
    """
    if start.dependent is not None or (start != _RESUME and len(ids) > 1):
        rows = yield from _run_step_command(ask(schema, "retry_workflows", ids=numbers(ids), **start._asdict()))
    elif start == _RESUME:
        rows = yield from ask(schema, "retry_job", ids=numbers(ids))
    else:
        rows = yield from _run_step_command(
            ask(schema, "retry_job_from", ids=numbers(ids), step=start.step, new_keys=start.new_keys)
        )
    return [row[0] for row in rows]


def find_committed_jobs(schema: str, ids: Sequence[int]) -> Operation[list[int]]:
    """Return the dead jobs among *ids* that cannot be retried, because their transaction has committed."""
    text = (
        "select id from {schema}.dead_letter where id = any (%s::text::bigint[]) and reason = 'committed' order by id"
    )
    return [row[0] for row in (yield from send(schema, text, numbers(ids)))]


def repeated_steps(schema: str, job_id: int, start: RestartPoint) -> Operation[Rows]:
    """The steps that a retry would run again."""
    return ask(schema, "repeated_steps", id=job_id, **start._asdict())


def affected_steps(schema: str, command: str, ids: Sequence[int], **options: object) -> Operation[Rows]:
    """Which steps *command* would reverse, repeat or bring forward."""
    return ask(
        schema,
        "consequences",
        command=command,
        ids=numbers(ids),
        options=json.dumps(options | {"with_trees": True}),
    )


class JobProgress(NamedTuple):
    """How far a job has got. `steps` counts its finished steps, and is None unless it has compensations."""

    id: int
    kind: str
    status: str
    waits_for: str | None
    claims: int
    is_asked_to_stop: bool
    steps: int | None


def progress(schema: str, ids: Sequence[int]) -> Operation[list[JobProgress]]:
    """The progress of those of *ids* that exist."""
    return [JobProgress(*row) for row in (yield from ask(schema, "job_progress", ids=numbers(ids)))]


def orphaned_child_jobs(schema: str, ids: Sequence[int], start: RestartPoint) -> Operation[Rows]:
    """The child jobs among *ids* whose workflow has been compensated and is not retried, each with that workflow."""
    return ask(schema, "orphans", ids=numbers(ids), **start._asdict())


def workflows_above(schema: str, ids: Sequence[int]) -> Operation[Rows]:
    """Each of the jobs *ids* with each of its ancestors that has not succeeded, and the status of that ancestor."""
    return send(schema, "select * from {schema}.workflows_above(%s::text::bigint[])", numbers(ids))


def without_children_of_failed(schema: str, ids: Sequence[int], workflows: Collection[int]) -> Operation[list[int]]:
    """Return *ids* without the descendants of those *workflows* that are dead or cancelled."""
    rows = (yield from workflows_above(schema, ids)) if workflows else []
    children = {job_id for job_id, above, status in rows if above in workflows and status in ("dead", "cancelled")}
    return [job_id for job_id in ids if job_id not in children]


def workflows_to_resume(schema: str, ids: Sequence[int]) -> Operation[list[int]]:
    """The dead or cancelled workflows that would wait again for the child jobs among *ids*."""
    rows = yield from send(schema, "select {schema}.workflows_to_resume(%s::text::bigint[])", numbers(ids))
    return [row[0] for row in rows]


def needed_by_cleanups(schema: str, ids: Sequence[int]) -> Operation[set[int]]:
    """The unfinished compensations and failure handlers among *ids*, and the jobs that any of those need."""
    return {row[0] for row in (yield from ask(schema, "needed_by_cleanups", ids=numbers(ids)))}


def answer_step(schema: str, job_id: int, step: str, value: str | None) -> Operation[bool]:
    """Record a step's result (JSON text), or None to run it again, and retry the job.

    Returns:
        False if the job is not dead.

    Raises InvalidJob if it has no such step that can be answered.
    """
    sealed = None if value is None else seal(value)
    return bool((yield from _run_step_command(ask(schema, "answer_step", id=job_id, step=step, value=sealed))))


def _run_step_command[T](operation: Operation[T]) -> Operation[T]:
    """Run *operation*. If the job has no such step, raise InvalidJob, and leave the caller's transaction usable."""
    try:
        result: T = yield RunAtomically(operation)
        return result
    except Exception as error:
        if sqlstate(error) != _NO_STEP:
            raise
        raise InvalidJob("step", database_message(error)) from None


def call(schema: str, function: LiteralString, ids: Sequence[int]) -> Operation[Rows]:
    """Call the SQL *function* of a command that takes only *ids*, and return its rows."""
    return retry_on_deadlock(lambda: ask(schema, function, ids=numbers(ids)))


class RescheduledJob(NamedTuple):
    """The new time of a job, and what it waited for: need, sleep, signal, jobs, or None."""

    run_at: datetime
    waited_for: str | None

    @property
    def may_keep_waiting(self) -> bool:
        """Whether the job may keep waiting after its new time. Only a sleep ends at that time."""
        return self.waited_for not in (None, "sleep")


def reschedule(
    schema: str, ids: Sequence[int], *, at: datetime | None = None, delay_s: float | None = None
) -> Operation[dict[int, RescheduledJob]]:
    """Change when queued jobs are due: *at* a point in time, or *delay_s* from now.

    Without either, or with a time in the past, the jobs are due now.

    Returns:
        The new time of each job. An id is missing if the job was not queued: it runs, has ended, or never existed.
    """
    at_text = None if at is None else at.isoformat()
    rows = yield from retry_on_deadlock(
        lambda: ask(schema, "reschedule_job", ids=numbers(ids), at=at_text, delay_s=delay_s)
    )
    return {row[0]: RescheduledJob(datetime.fromisoformat(row[1]), row[2]) for row in rows}
