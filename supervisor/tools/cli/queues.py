"""`supervisor queues list`, `pause`, `resume`, `set` and `unset`: show and change the settings of queues.

A new max_running needs a count of the jobs that already run. `set` makes this count itself, so the limit is exact even
if no supervisor of this release runs. If the count takes longer than 10 s, a supervisor has to finish it.
"""

import time
from dataclasses import asdict, dataclass
from datetime import datetime
from typing import Annotated, Any, cast

import typer

from supervisor.core.features.queue_limits import queries as queues_sql
from supervisor.core.features.queue_limits.api import (
    LimitName,
    check_settings,
    pause_queue,
    read_rate,
    resume_queue,
    set_queue,
    unset_queue,
)
from supervisor.core.features.queue_limits.queries import QueueSettings
from supervisor.core.model.connections import SyncConn
from supervisor.tools.cli import output
from supervisor.tools.cli.database_options import DatabaseOptions, with_database_options
from supervisor.tools.cli.error_report import print_notice, usage_error
from supervisor.tools.cli.options import AuthorOption, DryRun, Json, user_name

QueueArgument = Annotated[str, typer.Argument(metavar="QUEUE", help="The queue's name.")]
_COUNT_TIMEOUT_S = 10.0
_COUNT_RETRY_S = 0.1


@dataclass(frozen=True, slots=True)
class QueueRow:
    """A line of the list. `running` is the number of permits in use; None if max_running is not set."""

    queue: str
    paused_at: datetime | None = None
    paused_by: str | None = None
    max_running: int | None = None
    running: int | None = None
    rate_limit: int | None = None
    rate_period_s: float | None = None
    max_per_worker: int | None = None


@with_database_options
def list_(db: DatabaseOptions, as_json: Json = False) -> None:
    """List the queues in use, with their state and limits."""

    with db.connect() as conn:
        stored = {queue.name: queue for queue in queues_sql.settings(conn, db.schema)}
        names = sorted({*stored, *queues_sql.names(conn, db.schema)})
    lines = [_queue_row(name, stored.get(name)) for name in names]
    if as_json:
        output.print_json({"queues": [asdict(line) for line in lines]})
        return
    out = output.console()
    if not lines:
        out.print("no queue has jobs or settings", style="dim")
        return
    numeric_columns = ("max running", "running", "per worker", "rate limit")
    table = output.table("", ("queue", "state", *numeric_columns), right=numeric_columns)
    for line in lines:
        paused_text = f"paused {output.ago(line.paused_at)}" + (f" by {line.paused_by}" if line.paused_by else "")
        table.add_row(
            output.cell(line.queue, "bold"),
            output.cell(paused_text, "yellow") if line.paused_at else output.cell("open", "green"),
            output.cell(line.max_running),
            output.cell(line.running),
            output.cell(line.max_per_worker),
            output.cell(output.rate(line.rate_limit, line.rate_period_s)),
        )
    out.print(table)


@with_database_options
def pause(
    db: DatabaseOptions,
    queue: QueueArgument,
    by: AuthorOption = None,
    dry_run: DryRun = False,
    as_json: Json = False,
) -> None:
    """Pause a queue, so that workers stop claiming its jobs.

    Running jobs are not interrupted, and you can still enqueue jobs.
    """

    author = user_name(by)
    check_settings(queue, by=author)
    _run_and_report(
        db, queue, dry_run, as_json,
        lambda conn, schema: pause_queue(conn, queue, by=author, schema=schema), "paused", "was paused already",
    )  # fmt: skip


@with_database_options
def resume(db: DatabaseOptions, queue: QueueArgument, dry_run: DryRun = False, as_json: Json = False) -> None:
    """Resume a paused queue."""

    check_settings(queue)
    _run_and_report(
        db, queue, dry_run, as_json,
        lambda conn, schema: resume_queue(conn, queue, schema=schema), "resumed", "was not paused",
    )  # fmt: skip


@with_database_options
def set_(
    db: DatabaseOptions,
    queue: QueueArgument,
    max_running: Annotated[
        int | None, typer.Option(metavar="N", help="Maximum running jobs across all supervisors.")
    ] = None,
    max_per_worker: Annotated[
        int | None, typer.Option(metavar="N", help="Maximum running jobs in each worker process.")
    ] = None,
    rate: Annotated[
        str | None,
        typer.Option(
            metavar="N/PERIOD", help="Maximum job starts per period, evenly spaced: 10/s, 100/min, 1000/h, 5/d, 20/90s."
        ),
    ] = None,
    dry_run: DryRun = False,
    as_json: Json = False,
) -> None:
    """Set a queue's concurrency limits or rate limit.

    Jobs that are already running count towards a concurrency limit, but are not interrupted.
    """

    if max_running is None and max_per_worker is None and rate is None:
        raise usage_error("nothing to set:", "give --max-running, --max-per-worker or --rate")
    limit, period_s = read_rate(rate) if rate is not None else (None, None)
    limits: dict[str, Any] = {
        "max_running": max_running, "max_per_worker": max_per_worker, "rate_limit": limit, "rate_period": period_s
    }  # fmt: skip
    check_settings(queue, **limits)

    def command(conn: SyncConn, schema: str) -> bool:
        set_queue(conn, queue, **limits, schema=schema)
        if not dry_run:
            _count_running_jobs(conn, schema, queue)
        return True

    phrases = [f"runs at most {max_running} at one time"] if max_running is not None else []
    phrases += [f"runs at most {max_per_worker} at one time in each worker"] if max_per_worker is not None else []
    phrases += [f"starts at most {output.rate(limit, period_s)}"] if limit is not None else []
    _run_and_report(db, queue, dry_run, as_json, command, " and ".join(phrases), "")


@with_database_options
def unset(
    db: DatabaseOptions,
    queue: QueueArgument,
    what: Annotated[
        str | None,
        typer.Option(
            metavar="WHAT", help="Remove only this limit: max_running, max_per_worker or rate (default: all)."
        ),
    ] = None,
    dry_run: DryRun = False,
    as_json: Json = False,
) -> None:
    """Remove a queue's limits. A paused queue stays paused."""

    check_settings(queue, what=what)
    limit_name = "limit" if what is None else what
    _run_and_report(
        db, queue, dry_run, as_json,
        lambda conn, schema: unset_queue(conn, queue, what=cast("LimitName | None", what), schema=schema),
        f"has no {limit_name} any more", f"had no {limit_name}",
    )  # fmt: skip


def _run_and_report(
    db: DatabaseOptions,
    queue: str,
    dry_run: bool,
    as_json: bool,
    command: Any,
    changed_text: str,
    unchanged_text: str,
) -> None:

    with db.connect(dry_run=dry_run) as conn:
        changed = bool(command(conn, db.schema))
        current = next((stored for stored in queues_sql.settings(conn, db.schema) if stored.name == queue), None)
        is_known = queue in queues_sql.names(conn, db.schema)
    text = f"queue {output.clean(queue)} {changed_text if changed else unchanged_text}"
    output.print_outcome(
        {**asdict(_queue_row(queue, current)), "changed": changed}, text, as_json=as_json, changed=changed
    )
    if not is_known:
        print_notice(f"no job of queue {output.clean(queue)!r} is known yet: is the name right?")


def _count_running_jobs(conn: SyncConn, schema: str, queue: str) -> None:
    """Count the running jobs for a new max_running. A supervisor may count at the same time, or finish the count."""

    deadline = time.monotonic() + _COUNT_TIMEOUT_S
    for stored in queues_sql.settings(conn, schema):
        if stored.name == queue and stored.max_running is not None and not stored.counted:
            counting = queues_sql.Counting(stored)
            while counting.try_step(conn, schema) is None:
                if time.monotonic() > deadline:
                    print_notice(
                        "the running jobs are not counted yet: claims begin when a supervisor has counted them"
                    )
                    return
                time.sleep(0 if counting.has_awaited_claims else _COUNT_RETRY_S)


def _queue_row(name: str, settings: QueueSettings | None) -> QueueRow:
    if settings is None:
        return QueueRow(name)
    return QueueRow(
        name,
        settings.paused_at,
        settings.paused_by,
        settings.max_running,
        settings.running,
        settings.rate_limit,
        settings.rate_period_s,
        settings.max_per_worker,
    )
