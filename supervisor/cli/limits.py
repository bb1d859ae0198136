"""`supervisor limits set`."""

from __future__ import annotations

from typing import Annotated

import typer

from supervisor.cli.database_options import DatabaseOptions, with_database_options
from supervisor.cli.options import DryRun, Json


@with_database_options
def set_(
    db: DatabaseOptions,
    key: Annotated[
        str, typer.Argument(metavar="KEY", help="The key as it is stored, such as shop:7.", show_default=False)
    ],
    concurrency: Annotated[int | None, typer.Option(metavar="N", help="The new limit of a concurrency key.")] = None,
    rate: Annotated[
        str | None, typer.Option(help="The new limit of a rate key, such as 10/s, 100/min or 20/90s.")
    ] = None,
    dry_run: DryRun = False,
    as_json: Json = False,
) -> None:
    """Change the limit of a key for the jobs that have already been enqueued. No job is interrupted.

    New jobs still get the limit that their code gives them, so deploy that first. The jobs are changed in batches. It
    is safe to interrupt the command and run it again.
    """
    from supervisor.cli import output
    from supervisor.cli.error_report import CommandFailed, usage_error
    from supervisor.features.keys.api import set_key_limit
    from supervisor.features.queue_limits.api import read_rate

    if (concurrency is None) == (rate is None):
        raise usage_error("--concurrency", "or --rate is required, but not both")
    limit, period_s = (None, None) if rate is None else read_rate(rate)
    with db.connect() as conn:
        change = set_key_limit(
            conn,
            key,
            concurrency_limit=concurrency,
            rate_limit=limit,
            rate_period=period_s,
            dry_run=dry_run,
            schema=db.schema,
        )
    if as_json:
        output.print_json({"key": key, "dry_run": dry_run, **change._asdict()})
    else:
        key_text = f"the {'rate' if rate else 'concurrency'} key {key}"
        outcome = f"{'would get' if dry_run else 'got'} the new limit {rate or concurrency}"
        text = (
            f"{change.changed:,} of {change.jobs:,} jobs with {key_text} {outcome}"
            if change.jobs
            else f"no job has {key_text}"
        )
        output.console().print(output.clean(text), style="green" if change.changed else "yellow", markup=False)
    if change.locked:
        raise CommandFailed(f"other transactions have locked {change.locked:,} of the jobs: run this command again")
