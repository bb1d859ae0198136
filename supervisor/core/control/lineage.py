"""Describes what has caused a job, and the jobs that it has caused, for every front end.

Always true: the cost is bounded by MAX_RELATIVES, whatever the size of the family or of the history.

Elsewhere: how causes are recorded (core/features/causes/).
"""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from supervisor.core.control.handler_steps import format_utc
from supervisor.core.db.queries import operator as operator_sql
from supervisor.core.features.causes import queries as causes_sql

if TYPE_CHECKING:
    from supervisor.core.features.causes.queries import CauseRow
    from supervisor.core.model.connections import SyncConn

MAX_RELATIVES: Final = 25
NOT_KEPT: Final = "no longer kept"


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
    """A job that another has caused. *depth* is 1 for a direct one. *kind* is None if the job is no longer kept."""

    id: int
    kind: str | None
    status: str
    depth: int
    cause: JobCause


@dataclass(frozen=True, slots=True)
class JobLineage:
    """A job's cause and its nearest descendants, each followed by its own. *is_cut*: there are more."""

    cause: JobCause | None = None
    descendants: tuple[Descendant, ...] = ()
    is_cut: bool = False


def read_lineage(conn: SyncConn, schema: str, job_id: int) -> JobLineage:
    """Read the family of the job *job_id*, generation by generation."""
    causes: list[CauseRow] = []
    generation = [job_id]
    while generation and len(causes) <= MAX_RELATIVES:
        found = causes_sql.caused_by(conn, schema, generation, MAX_RELATIVES + 1 - len(causes))
        causes += found
        generation = [cause.job_id for cause in found]
    by_parent: dict[int | None, list[CauseRow]] = defaultdict(list)
    for cause in sorted(causes[:MAX_RELATIVES]):
        by_parent[cause.parent].append(cause)
    ids = [cause.job_id for cause in causes[:MAX_RELATIVES]]
    jobs: dict[int, dict[str, Any]] = operator_sql.job_kinds_and_statuses(conn, schema, ids) if ids else {}

    def below(parent: int, depth: int) -> Iterator[Descendant]:
        for cause in by_parent[parent]:
            job = jobs.get(cause.job_id, {"kind": None, "status": NOT_KEPT, "waiting": False})
            status = "waiting" if job["waiting"] else job["status"]
            yield Descendant(cause.job_id, job["kind"], status, depth, _described(cause))
            yield from below(cause.job_id, depth + 1)

    own = causes_sql.cause_of(conn, schema, job_id)
    return JobLineage(own and _described(own), tuple(below(job_id, 1)), len(causes) > MAX_RELATIVES)


def _described(cause: CauseRow) -> JobCause:
    if cause.tick is not None:
        occasion = "run by hand at" if cause.type == "manual_run" else "for"
        text = f"the schedule {cause.name!r}, {occasion} {format_utc(cause.tick)}"
        return JobCause(cause.type, None, None, None, cause.name, cause.tick.isoformat(), text)
    if cause.type in ("when_dead", "on_failure"):
        text = f"failure {cause.number} of job {cause.parent}"
    elif cause.name is None:
        text = f"job {cause.parent}"
    else:
        text = f"step {cause.name!r} of job {cause.parent}" + (f", at position {cause.number}" if cause.number else "")
    return JobCause(cause.type, cause.parent, cause.name, cause.number, None, None, text)
