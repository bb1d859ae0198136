"""`supervisor needs list`, `close` and `open`: what jobs lack while a provider is unavailable (docs/retries.md)."""

from typing import Annotated

import typer

from supervisor.core.features.needs.api import MAX_CLOSED_S, close_need, needs, open_need
from supervisor.tools.cli import output
from supervisor.tools.cli.database_options import DatabaseOptions, with_database_options
from supervisor.tools.cli.options import AuthorOption, DryRun, Json, user_name
from supervisor.tools.cli.selection import parse_duration

NeedArgument = Annotated[str, typer.Argument(metavar="NAME", help="The dependency, as named in needs=.")]


@with_database_options
def list_(db: DatabaseOptions, as_json: Json = False) -> None:
    """List the dependencies that are unavailable or have recently failed. All others are available."""

    with db.connect() as conn:
        dependencies = needs(conn, schema=db.schema)
    if as_json:
        output.print_json({"needs": [need._asdict() for need in dependencies]})
        return
    out = output.console()
    if not dependencies:
        out.print("no dependency is unavailable", style="dim")
        return
    table = output.table("", ("needs", "state", "since", "jobs wait", "why"), right=("jobs wait",), fold=("why",))
    for need in dependencies:
        reason = f"closed by {need.closed_by}" if need.closed_by else need.error
        table.add_row(
            output.cell(need.name, "bold"),
            output.cell(need.state, "red" if need.state == "closed" else "yellow"),
            output.ago(need.since),
            output.count(need.waiting),
            output.cell(reason),
        )
    out.print(table)


@with_database_options
def close(
    db: DatabaseOptions,
    name: NeedArgument,
    for_: Annotated[
        str,
        typer.Option(
            "--for", metavar="TIME", help="Duration, such as 30m, 2h or 3d. After that, jobs probe the dependency."
        ),
    ] = "1h",
    by: AuthorOption = None,
    dry_run: DryRun = False,
    as_json: Json = False,
) -> None:
    """Mark a dependency as unavailable, so that the jobs that use it wait. Running jobs are not interrupted."""

    for_s = parse_duration("--for", for_, MAX_CLOSED_S)
    with db.connect(dry_run=dry_run) as conn:
        changed = close_need(conn, name, for_=for_s, by=by or user_name(), schema=db.schema)
    text = f"{output.clean(name)} {'is' if changed else 'was closed already, and is'} closed for {for_}"
    output.print_outcome({"need": name, "state": "closed", "changed": changed}, text, as_json=as_json, changed=changed)


@with_database_options
def open_(db: DatabaseOptions, name: NeedArgument, dry_run: DryRun = False, as_json: Json = False) -> None:
    """Mark a dependency as available, so that the jobs that use it run.

    If the jobs find that the dependency is still down, it is marked as unavailable again.
    """

    with db.connect(dry_run=dry_run) as conn:
        changed = open_need(conn, name, schema=db.schema)
    text = f"{output.clean(name)} {'is open' if changed else 'was not closed'}"
    output.print_outcome({"need": name, "state": "open", "changed": changed}, text, as_json=as_json, changed=changed)
