"""Describes what has caused a job, and the jobs that it has caused, for every front end.

Always true: the cost is bounded, whatever the size of the family or of the history. Failed and unfinished child jobs
are listed however many others there are.

Elsewhere: how causes are recorded (core/features/causes/); the summary of child jobs (children.py).
"""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from typing import Any, Final

from supervisor.core.control.children import STATES, ChildTree
from supervisor.core.control.handler_steps import format_utc
from supervisor.core.db.queries import operator as operator_sql
from supervisor.core.features.causes import queries as causes_sql
from supervisor.core.features.causes.queries import CauseRow
from supervisor.core.runtime.formatting import count, format_duration
lazy from supervisor.core.model.connections import SyncConn

MAX_RELATIVES: Final = 25
NOT_KEPT: Final = "no longer kept"
_ORDER: Final = (*STATES, NOT_KEPT)
_NO_CHILDREN: Final = ChildTree()
_MIN_OTHERS_LISTED: Final = 5  # jobs that are no child jobs
_MAX_CHILDREN_READ: Final = 200
_MAX_OTHERS_READ: Final = 1_000
_MAX_GENERATIONS: Final = 100


@dataclass(frozen=True, slots=True)
class JobCause:
    """Why a job exists.

    Attributes:
        type: schedule, manual_run (of a schedule), gather, when_dead, on_failure or enqueue.
        job, step: The job that has caused it, and that job's step.
        number: Its position in the gather, or which failure of *job* it follows. Both count from 1.
        schedule, tick: The schedule, and the time that it ran for in ISO 8601.
        text: All this in words.
    """

    type: str
    job: int | None
    step: str | None
    number: int | None
    schedule: str | None
    tick: str | None
    text: str


@dataclass(frozen=True, slots=True)
class Descendant:
    """A job that another has caused.

    *depth* is 1 for a direct one. *kind* is None if the job is no longer kept.
    *is_scheduled*: it is queued for a later time. *waits_for*: what keeps it from running, as far as that is known.
    """

    id: int
    kind: str | None
    status: str
    depth: int
    cause: JobCause
    is_scheduled: bool = False
    waits_for: str | None = None


@dataclass(frozen=True, slots=True)
class JobLineage:
    """A job's cause and its descendants.

    Attributes:
        descendants: Up to MAX_RELATIVES of them: first the failed ones, then the unfinished ones.
        is_cut: Whether there are more.
        counts: How many descendants have each status. In a very large family, these are lower bounds.
        totals: The same in words, where "+" marks a lower bound.
        child_summary: What has become of its child jobs, and what they wait for, in words.
    """

    cause: JobCause | None = None
    descendants: tuple[Descendant, ...] = ()
    is_cut: bool = False
    counts: dict[str, int] = field(default_factory=dict)
    totals: str = ""
    child_summary: str | None = None


def read_lineage(conn: SyncConn, schema: str, job_id: int, tree: ChildTree = _NO_CHILDREN) -> JobLineage:
    """Read the family of the job *job_id*, whose child jobs are summarized in *tree*."""
    causes, depths, is_partial = _walk(conn, schema, job_id)
    unread = {child.id: child.depth for child in tree.named if child.id not in depths}
    causes += causes_sql.causes_of(conn, schema, [job_id, *unread])
    own = next((_described(cause) for cause in causes if cause.job_id == job_id), None)
    depths |= unread
    jobs = operator_sql.job_kinds_and_statuses(conn, schema, depths) if depths else {}
    waits = {child.id: child.waits_for for child in tree.named}
    descendants = sorted(
        (
            _descendant(cause, depths[cause.job_id], jobs.get(cause.job_id), waits.get(cause.job_id))
            for cause in causes
            if cause.job_id != job_id
        ),
        key=_rank,
    )
    statuses = Counter(job.status for job in descendants)
    if is_partial:
        statuses |= Counter({state: jobs for state, jobs in tree.states.items() if state != "rejected"})
    counts = {status: statuses[status] for status in _ORDER if statuses[status]}
    totals = ", ".join(f"{count(jobs, is_partial)} {status}" for status, jobs in counts.items())
    others = [job for job in descendants if job.cause.type != "gather"][:_MIN_OTHERS_LISTED]
    listed = sorted([*others, *(job for job in descendants if job not in others)][:MAX_RELATIVES], key=_rank)
    listed = [replace(job, cause=_with_ending(conn, schema, job.id, job.cause)) for job in listed]
    own = own and _with_ending(conn, schema, job_id, own)
    return JobLineage(own, tuple(listed), is_partial or len(descendants) > len(listed), counts, totals, tree.text)


def _walk(conn: SyncConn, schema: str, job_id: int) -> tuple[list[CauseRow], dict[int, int], bool]:
    """Read descendants by generation. Return their causes, the depth of each, and whether a limit was reached."""
    causes: list[CauseRow] = []
    depths: dict[int, int] = {}
    children_left, others_left = _MAX_CHILDREN_READ + 1, _MAX_OTHERS_READ + 1
    generation = [job_id]
    for depth in range(1, _MAX_GENERATIONS + 1):
        found = causes_sql.caused_by(conn, schema, generation, children_left, others_left)
        if not found:
            return causes, depths, not (children_left and others_left)
        children = sum(cause.type == "gather" for cause in found)
        children_left, others_left = children_left - children, others_left - (len(found) - children)
        causes += found
        generation = [cause.job_id for cause in found]
        depths |= dict.fromkeys(generation, depth)
    return causes, depths, True


def _descendant(cause: CauseRow, depth: int, job: Mapping[str, Any] | None, waits_for: str | None) -> Descendant:
    if job is None:
        return Descendant(cause.job_id, None, NOT_KEPT, depth, _described(cause))
    status = "waiting" if job["waiting"] else job["status"]
    due_in_s = (job["run_at"] - datetime.now(UTC)).total_seconds() if status == "queued" else 0
    if due_in_s > 0:
        waits_for = f"{waits_for or 'its next run'} in {format_duration(due_in_s)}"
    return Descendant(cause.job_id, job["kind"], status, depth, _described(cause), due_in_s > 0, waits_for)


def _rank(job: Descendant) -> tuple[int, int]:
    return _ORDER.index(job.status), job.id


def _described(cause: CauseRow) -> JobCause:
    if cause.tick is not None:
        occasion = "run by hand at" if cause.type == "manual_run" else "for"
        text = f"the schedule {cause.name!r}, {occasion} {format_utc(cause.tick)}"
        return JobCause(cause.type, None, None, None, cause.name, cause.tick.isoformat(), text)
    if cause.type in ("when_dead", "on_failure"):
        text = f"the failure{' or cancellation' * (cause.type == 'when_dead')} of job {cause.parent}"
    elif cause.name is None:
        text = f"job {cause.parent}"
    else:
        text = f"step {cause.name!r} of job {cause.parent}" + (f", at position {cause.number}" if cause.number else "")
    return JobCause(cause.type, cause.parent, cause.name, cause.number, None, None, text)


def _with_ending(conn: SyncConn, schema: str, job_id: int, cause: JobCause) -> JobCause:
    """*cause*, saying how the job ended that the failure handler *job_id* follows. That is known until a retry."""
    if cause.type != "when_dead" or cause.job is None:
        return cause
    ended = operator_sql.show_job(conn, schema, cause.job, max_bytes=0)
    if ended is None or ended["follow_up"] != job_id or ended["status"] not in ("dead", "cancelled"):
        return cause
    ending = (
        "failure" if ended["status"] == "dead" else "rejection" if ended["reason"] == "rejected" else "cancellation"
    )
    return replace(cause, text=f"the {ending} of job {cause.job}")
