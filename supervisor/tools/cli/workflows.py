"""`supervisor workflows`: print where the workflows of each kind wait, where they fail, and which steps are slow.

Elsewhere: the figures (core/control/workflow_summary.py).
"""

from typing import Annotated, Final

import typer
from rich.console import Console

from supervisor.core.control.time_spent import format_precise_duration
from supervisor.core.control.workflow_summary import (
    COUNTED_STATUSES,
    WorkflowSummary,
    format_count,
    summarize_workflows,
    summary_document,
)
from supervisor.core.model.payload import check_name
from supervisor.tools.cli import output
from supervisor.tools.cli.database_options import DatabaseOptions, with_database_options
from supervisor.tools.cli.options import Json

_COLUMNS: Final = ("step", "type", "waiting", "since", "failed", "timed", "median", "p95")


@with_database_options
def workflows(
    db: DatabaseOptions,
    kind: Annotated[str | None, typer.Argument(metavar="[KIND]", help="Show only this kind.")] = None,
    as_json: Json = False,
) -> None:
    """Show where workflows wait, where they fail, and which steps are slow.

    For each kind, this prints the counts by status, the versions of the unfinished workflows, and the time from
    enqueueing to the end. Its steps follow in the order in which they run. Steps that differ only in their item or id
    are one row, such as `approval:*` or `order-#`. Pass that name to `--step` of the other commands to select its
    workflows. `failed` counts the dead workflows whose last failed step it is. If figures come from a sample, a note
    says so.
    """

    if kind is not None:
        check_name("kind", kind)
    with db.connect() as conn:
        summaries = summarize_workflows(conn, kind, schema=db.schema)
    if as_json:
        output.print_json({"workflows": [summary_document(summary) for summary in summaries]})
        return
    out = output.console()
    if not summaries:
        out.print("no workflow is declared or has run", style="dim")
    for summary in summaries:
        _print_summary(out, summary)
    if any(summary.steps for summary in summaries):
        out.print("list the workflows at a step: supervisor jobs list --kind KIND --step 'STEP'", style="dim")


def _time(seconds: float | None) -> str:
    return "-" if seconds is None else format_precise_duration(seconds)


def _print_summary(out: Console, summary: WorkflowSummary) -> None:
    out.print(output.cell(summary.kind, "bold"))
    out.print(", ".join(f"{format_count(summary, status)} {status}" for status in COUNTED_STATUSES))
    if summary.done_read:
        out.print(f"from start to end: median {_time(summary.median_s)}, p95 {_time(summary.p95_s)}")
    for version in summary.versions:
        jobs = format_count(summary, "waiting", version.jobs)
        out.print(f"version {version.version}: {jobs} unfinished, the oldest is job {version.oldest_job}")
    if summary.note:
        out.print(summary.note, style="dim")
    table = output.table("", _COLUMNS, right=_COLUMNS[2:], fold=("step",))
    for step in summary.steps:
        table.add_row(
            output.cell(step.name),
            step.kind,
            output.cell(format_count(summary, "waiting", step.waiting), "magenta" if step.waiting else "dim"),
            output.ago(step.waiting_since),
            output.cell(format_count(summary, "dead", step.failed), "bold red" if step.failed else "dim"),
            output.count(step.timed),
            _time(step.median_s),
            _time(step.p95_s),
        )
    out.print(table if summary.steps else "")
