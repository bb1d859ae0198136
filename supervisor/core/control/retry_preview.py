"""Previews which recorded steps a retry would run again, and whether their idempotency keys change.

The preview reads only the database. It cannot know that the handler's code has renamed a step, which changes its key.

Elsewhere: how a run chooses keys (workflows/journal/keys.py); the plan (features/failure_handlers/sql/retry_plan.sql).
"""

from typing import Final, NamedTuple

from supervisor.core.adapters.operation import Operation
from supervisor.core.control.handler_steps import steps_of
from supervisor.core.db.queries import job_commands as commands
from supervisor.core.db.queries import operator as operator_sql
lazy from supervisor.core.model.connections import SyncConn

NO_PLAIN_RETRY: Final = ("handled", "committed")
"""The reasons of dead jobs that a plain retry cannot help."""

COMPENSATING: Final = (
    "The compensation job has not finished, and each step that it compensates gets a new idempotency key too."
)


class RepeatedStep(NamedTuple):
    """A step that runs again. *kind* is step, transaction or jobs (a gather). *new_key* is always true for a gather."""

    step: str
    item: str | None
    kind: str
    new_key: bool

    @property
    def text(self) -> str:
        """What happens to the step, for people. It quotes the user's names, so escape it on a page."""
        title = self.step if self.item is None else f"{self.step} ({self.item})"
        if self.kind == "jobs":
            return f"{title} enqueues new child jobs, which have new idempotency keys"
        verb = "writes again" if self.kind == "transaction" else "runs again"
        return f"{title} {verb}, with {'a new' if self.new_key else 'the same'} idempotency key"


def jobs_with_committed_transaction(schema: str, ids: list[int]) -> Operation[list[int]]:
    """Return the jobs that a retry skips, because it would repeat their committed transaction."""
    return commands.find_committed_jobs(schema, ids)


def is_compensating(conn: SyncConn, schema: str, job_id: int) -> bool:
    """Whether the job has a failure handler that is queued or running."""
    row = operator_sql.show_job(conn, schema, job_id, max_bytes=0)
    if row is None or row["follow_up"] is None:
        return False
    return any(
        job["finished_at"] is None
        for job in operator_sql.job_kinds_and_statuses(conn, schema, [row["follow_up"]]).values()
    )


class Obstacles(NamedTuple):
    """Why a retry may not help: the job died as `handled`, or its failure handler job *blocked_by* has failed.

    *unanswered* is a step that ran, but whose result could not be stored.
    """

    handled: bool = False
    blocked_by: int | None = None
    unanswered: str | None = None


def obstacles(conn: SyncConn, schema: str, job_id: int) -> Obstacles:
    """Read the obstacles to a retry of the job. Call this before the retry."""
    row = operator_sql.show_job(conn, schema, job_id, max_bytes=0)
    if row is None or row["status"] not in ("dead", "cancelled"):
        return Obstacles()
    when_dead_id = row["follow_up"]
    when_dead_jobs = {} if when_dead_id is None else operator_sql.job_kinds_and_statuses(conn, schema, [when_dead_id])
    steps = operator_sql.job_steps(conn, schema, job_id, chars=1)
    unanswered = steps_of(
        {**row, "steps": [step for step in steps if step["needs_answer"] and step["state"] == "begun"]}
    )
    is_blocked = any(job["status"] in ("dead", "cancelled") for job in when_dead_jobs.values()) and any(
        step["kind"] in ("step", "transaction", "jobs") for step in steps
    )
    return Obstacles(
        row["reason"] == "handled", when_dead_id if is_blocked else None, unanswered[0].name if unanswered else None
    )


def caveat(*, compensating: bool) -> str:
    """What the preview of this job cannot know, if anything."""
    return COMPENSATING if compensating else ""


def preview(
    schema: str,
    job_id: int,
    from_step: str | None = None,
    *,
    from_start: bool = False,
    new_keys: bool = False,
    dependent: str | None = None,
) -> Operation[list[RepeatedStep]]:
    """The steps that a retry with these options would run again, in their order. Nothing is changed."""
    rows = yield from commands.repeated_steps(
        schema, job_id, commands.RestartPoint(from_step, from_start, new_keys, dependent)
    )
    return [RepeatedStep(*row) for row in rows]
