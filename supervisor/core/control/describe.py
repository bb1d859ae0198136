"""Reads what is stored about one job, for the command line, the MCP server, the dashboard and the Django admin.

Each front end says how much of the long values it can show.

Elsewhere: the event history in words (story.py); the steps in words (handler_steps.py); `get_job` (reading.py).
"""

from datetime import datetime
from typing import Any, NamedTuple

from supervisor.core.adapters.psycopg import PsycopgAdapter
from supervisor.core.control.children import ChildTree, read_trees
from supervisor.core.control.family_notices import MAX_LISTED, FamilyNotice
from supervisor.core.control.lineage import JobLineage, read_lineage
from supervisor.core.control.story import Story, tell, when_dead_label
from supervisor.core.db.queries import messages as messages_sql
from supervisor.core.db.queries import operator as operator_sql
from supervisor.core.features.failure_handlers import queries as failure_handlers_sql
lazy from supervisor.core.model.connections import SyncConn


class JobDescription(NamedTuple):
    """A job's row in the view `jobs`, its recorded steps, and the messages that it has not received."""

    row: dict[str, Any]
    steps: list[dict[str, Any]]
    mailbox: messages_sql.Mailbox
    follow_up_kind: str | None = None
    notices: tuple[FamilyNotice, ...] = ()
    lineage: JobLineage = JobLineage()
    children: ChildTree = ChildTree()

    @property
    def row_with_steps(self) -> dict[str, Any]:
        """The argument for `steps_of`."""
        in_doubt = {(notice.step, notice.undone_at) for notice in self.notices if notice.related == self.row["id"]}
        return {**self.row, "steps": self.steps, "gathers_in_doubt": in_doubt}

    @property
    def when_dead_label(self) -> str:
        """What to call the job that follows this job's failure, or this job if it is such a one."""
        return when_dead_label({**self.row, "follow_up_kind": self.follow_up_kind})

    @property
    def is_unfinished(self) -> bool:
        return self.row["status"] in ("queued", "running")

    @property
    def can_run(self) -> bool:
        """Whether the job is unfinished, and does not wait for a newer version of its workflow."""
        return self.is_unfinished and self.row["missing_version"] is None

    def story(self, now: datetime) -> Story:
        """The job's event history, as of *now*."""
        extra_fields = {"messages": self.mailbox.first, "follow_up_kind": self.follow_up_kind, "lineage": self.lineage}
        return tell(self.row_with_steps | extra_fields, now)


def describe(
    conn: SyncConn,
    schema: str,
    job_id: int,
    *,
    max_bytes: int | None = None,
    max_steps: int | None = None,
    max_chars: int | None = None,
) -> JobDescription | None:
    """Read the job *job_id*. Return None if it does not exist. A limit of None means no limit.

    Args:
        max_bytes: A payload or headers that take more storage are left out.
        max_steps: The most steps to read.
        max_chars: The values of steps and messages are truncated to this length.
    """
    row = operator_sql.show_job(conn, schema, job_id, max_bytes=max_bytes)
    if row is None:
        return None
    steps = operator_sql.job_steps(conn, schema, job_id, limit=max_steps, chars=max_chars)
    when_dead_jobs = (
        {} if row["follow_up"] is None else operator_sql.job_kinds_and_statuses(conn, schema, [row["follow_up"]])
    )
    kind = next((related["kind"] for related in when_dead_jobs.values()), None)
    notices: tuple[FamilyNotice, ...] = ()
    if row["waits_for"] in ("parents", "order") or row["parent"] is not None or steps or row["follow_up"]:
        notice_rows = PsycopgAdapter(conn).run(failure_handlers_sql.family_notices(schema, job_id, MAX_LISTED))
        notices = tuple(map(FamilyNotice._make, notice_rows))
    mailbox = messages_sql.read_mailbox(conn, schema, job_id, chars=max_chars)
    may_have_children = any(step["jobs"] or step["steps_all"] > len(steps) for step in steps)
    tree = PsycopgAdapter(conn).run(read_trees(schema, [job_id]))[job_id] if may_have_children else ChildTree()
    return JobDescription(row, steps, mailbox, kind, notices, read_lineage(conn, schema, job_id, tree), tree)
