"""The summary of each kind of workflow, for Python, the command line, MCP and the dashboard.

Always true: each kind takes one statement, so a time limit for statements applies to each kind separately.

Elsewhere: what is counted (workflows/sql/summary.sql); how names are cut (core/model/step_names.py).
"""

import json
from collections.abc import Coroutine
from dataclasses import asdict, dataclass
from datetime import datetime
from typing import Any, Final

from supervisor.core import adapters
from supervisor.core.adapters.operation import Operation
from supervisor.core.db.sending import ask, parse_timestamp
from supervisor.core.db.statements import queue_schema
from supervisor.core.model.connections import AsyncUserConn, UserConn, sync_or_async
from supervisor.core.model.payload import check_key
from supervisor.core.runtime.formatting import count

COUNTED_STATUSES: Final = ("queued", "waiting", "running", "done", "dead", "cancelled")


@dataclass(frozen=True, slots=True)
class StepSummary:
    """All steps of a kind of workflow that have one name, apart from an id.

    Attributes:
        name: The name, which the filter `step` accepts. It ends in `:*` from its first colon on, or in `#` from its
            first number on, because the rest may be personal. A step that is no signal or message keeps a short
            number that is part of its name, as in `stage2`, `k8s` or `1. load`.
        kind: One of step, transaction, sleep, signal, message and jobs.
        waiting: How many workflows wait here, also for the step's next attempt.
        waiting_since: When the longest of these waits began.
        failed: How many workflows are dead with this as their last failed step.
        timed: How many steps were timed, in done and in unfinished workflows. These are the successful steps, the waits
            that timed out, and the gathers in which a child job failed.
        median_s, p95_s: The median and the 95th percentile of their times in seconds, including retries.
    """

    name: str
    kind: str
    waiting: int
    waiting_since: datetime | None
    failed: int
    timed: int
    median_s: float | None
    p95_s: float | None


@dataclass(frozen=True, slots=True)
class VersionSummary:
    """The unfinished workflows that have started under one `version`.

    Attributes:
        version: The version of the handler.
        jobs: How many there are.
        oldest_job: The id of the oldest.
    """

    version: int
    jobs: int
    oldest_job: int


@dataclass(frozen=True, slots=True)
class WorkflowSummary:
    """The workflows of one kind, as returned by `summarize_workflows`.

    Attributes:
        kind: Their kind.
        queued, waiting, running, done, dead, cancelled: How many have each status. The queued ones include those that
            are waiting. A done job counts while it is in the history, if it has recorded a step.
        capped: The statuses whose counts have stopped at a limit.
        unfinished_read: How many unfinished workflows were read. If there are more, the figures about waits and
            versions are estimates.
        done_read: How many of the latest done workflows were timed.
        median_s, p95_s: The median and the 95th percentile of the seconds from their enqueueing to their end.
        versions: The versions of the unfinished workflows, the oldest first.
        steps: Up to 50 steps, in the order in which they run.
        more_steps: How many other steps there are. Those in which the fewest workflows wait or fail are left out.
    """

    kind: str
    queued: int
    waiting: int
    running: int
    done: int
    dead: int
    cancelled: int
    capped: tuple[str, ...]
    unfinished_read: int
    done_read: int
    median_s: float | None
    p95_s: float | None
    versions: tuple[VersionSummary, ...]
    steps: tuple[StepSummary, ...]
    more_steps: int

    @property
    def is_estimate(self) -> bool:
        """Whether the figures about waits and versions come from a sample."""
        return self.unfinished_read < self.queued + self.running

    @property
    def note(self) -> str:
        """Which figures come from a sample or are incomplete, in words. Empty if all are exact."""
        sentences = {
            f"Waits and versions are estimated from a sample of {self.unfinished_read:,} unfinished workflows, which "
            "includes the oldest.": self.is_estimate,
            f"Times come from a sample: the latest {self.done_read:,} done workflows, and the finished steps of "
            "unfinished ones.": self.done_read < self.done,
            "Counts marked + have stopped at a limit.": self.capped,
            f"{self.more_steps:,} more steps are not shown.": self.more_steps,
        }
        return " ".join(sentence for sentence, applies in sentences.items() if applies)


def summary_document(summary: WorkflowSummary) -> dict[str, Any]:
    """*summary* as the command and the dashboard give it in JSON."""
    return asdict(summary) | {"note": summary.note}


def format_count(summary: WorkflowSummary, status: str, number: int | None = None) -> str:
    """The count of *status*, or a part *number* of it, with ~ if it is an estimate and + if it is incomplete."""
    number = getattr(summary, status) if number is None else number
    return "~" * (status == "waiting" and summary.is_estimate) + count(number, status in summary.capped)


def read_summaries(schema: str, kind: str | None = None) -> Operation[list[WorkflowSummary]]:
    """The summary of *kind*, or those of all kinds of workflows."""
    kinds = [row[0] for row in (yield from ask(schema, "workflow_kinds"))] if kind is None else [kind]
    summaries = []
    for name in kinds:
        [(text,)] = yield from ask(schema, "summarize_kind", kind=name)
        row = json.loads(text)
        row["capped"] = tuple(row["capped"])
        row["versions"] = tuple(VersionSummary(**version) for version in row["versions"])
        row["steps"] = tuple(
            StepSummary(**step | {"waiting_since": parse_timestamp(step["waiting_since"])}) for step in row["steps"]
        )
        summaries.append(WorkflowSummary(**row))
    return summaries


@sync_or_async
def summarize_workflows(
    conn: UserConn | AsyncUserConn, kind: str | None = None, *, schema: str | None = None
) -> list[WorkflowSummary] | Coroutine[Any, Any, list[WorkflowSummary]]:
    """Count the workflows of each kind, and show where they wait, where they fail and which steps are slow.

    With many workflows, some figures come from a sample, and `note` says so. Requires the privileges of the reader
    role.

    Args:
        conn: Any connection that `enqueue` accepts. With an async connection, await the result.
        kind: Summarize only this kind.

    Raises:
        InvalidJob: *kind* is invalid. Raised before any SQL is sent.
        SchemaMissing: The database has not been migrated.
    """
    if kind is not None:
        check_key("kind", kind)
    return adapters.of(conn).run(read_summaries(queue_schema(schema), kind))
