"""`supervisor jobs failures`: print what has gone wrong, each failure once, with its numbers of jobs.

Elsewhere: which errors are one failure (core/db/queries/failures.py); retrying all jobs of one (job_commands.py).
"""

from shlex import quote
from typing import Annotated, Final

import typer

from supervisor.core.db.queries import failures as failures_sql
from supervisor.core.model.payload import check_name
from supervisor.tools.cli import output
from supervisor.tools.cli.database_options import DatabaseOptions, with_database_options
from supervisor.tools.cli.options import Json

_STORED_CHARS: Final = 200  # of a failure's message (core/db/schema/functions/058_failures.sql)


@with_database_options
def failures(
    db: DatabaseOptions,
    limit: Annotated[
        int, typer.Option("--limit", "-n", min=1, max=1000, help="Print at most this many failures.")
    ] = 20,
    kind: Annotated[str | None, typer.Option(help="Count only the jobs of this kind.")] = None,
    as_json: Json = False,
) -> None:
    """List the errors of dead and retried jobs, grouped by failure, most recent first.

    The count of dead jobs is capped at 10,000. The `last hour` column counts the jobs that last failed within the past
    hour, and shows the trend compared with the hour before. The `retried` column counts the jobs that had the error in
    the past week and were then retried, automatically or by hand.
    """

    if kind is not None:
        check_name("kind", kind)
    with db.connect() as conn:
        failure_groups = failures_sql.failures(conn, db.schema, limit=limit, kind=kind)
        kinds = failures_sql.kinds_of(conn, db.schema, failure_groups)
    if as_json:
        documents = [failure.document(kinds[failure.id]) for failure in failure_groups]
        output.print_json({"failures": documents, "counted": failures_sql.MAX_COUNTED})
        return
    out = output.console()
    if not failure_groups:
        out.print("no job has failed" if kind is None else "no job of this kind has failed", style="dim")
        return
    columns = ("failure", "dead", "retried", "last hour", "last", "first", "kind", "error")
    table = output.table("", columns, right=("dead", "retried", "last hour"), fold=("kind", "error"))
    for failure in failure_groups:
        text = failure.text + ("…" if len(failure.message) >= _STORED_CHARS else "")
        trend = "" if failure.last_hour == 1 and not failure.hour_before else f" {failure.trend}"  # one job is no trend
        table.add_row(
            failure.id,
            output.cell(failures_sql.format_job_count(failure.dead), "bold red" if failure.dead else ""),
            failures_sql.format_job_count(failure.retried),
            failures_sql.format_job_count(failure.last_hour) + trend,
            output.ago(failure.last_at),
            output.ago(failure.first_at),
            output.cell(", ".join(kinds[failure.id])),
            output.cell(f"{text} in {failure.place}" if failure.place else text),
        )
    out.print(table)
    if failure_groups[0].failures > len(failure_groups):
        out.print(f"{failure_groups[0].failures - len(failure_groups)} more: raise --limit to see them", style="dim")
    if any(failure.dead for failure in failure_groups):
        command = "supervisor jobs retry --failure FAILURE" + (f" --kind {quote(output.clean(kind))}" if kind else "")
        out.print(f"retry the dead jobs of a failure: {command}", style="dim", markup=False)
