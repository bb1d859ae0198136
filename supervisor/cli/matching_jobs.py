"""Counts the jobs of a command, asks the user, and shows the progress of its batches.

    ids      --------------------------------> batches --apply--> the result for each job
    filter --count, ask--> ids, page by page --^
           --count------> print the count, and do nothing         (--dry-run)

Always true: each batch is committed by itself. If a long command is interrupted, the finished batches stay done, the
command prints how many jobs it changed, and it can be repeated. A filter never reaches jobs that were enqueued after
the command began.

Elsewhere: the batches (control/paging.py); options, output and exit codes (bulk_command.py).
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from dataclasses import replace
from operator import attrgetter
from typing import TYPE_CHECKING

import typer

from supervisor.adapters.operation import sqlstate
from supervisor.adapters.psycopg import PsycopgAdapter
from supervisor.cli import plan
from supervisor.cli.error_report import CommandFailed, say
from supervisor.control import consequences, paging
from supervisor.control.job_commands import RetryJobs
from supervisor.runtime import exit_codes
from supervisor.runtime.formatting import clean, count, counted

if TYPE_CHECKING:
    from supervisor.control.commands import Answer, JobCommand
    from supervisor.control.selection import Selection
    from supervisor.settings import Settings

COUNTED = 100_000
_NAMED = 5
NOT_PERMITTED = "42501"


def in_words(found: paging.Counted) -> str:
    """The number of jobs and the first ids, as text."""
    some = f" (ids {', '.join(map(str, found.ids))}{', ...' if found.total > len(found.ids) else ''})"
    return f"{count(found.total, found.more)} job{'s' * (found.total != 1)}{some if found.ids else ''}"


def announce(
    command: JobCommand,
    settings: Settings,
    jobs: Selection | list[int],
    lines: Callable[[consequences.Preview], list[str]] = attrgetter("lines"),
) -> consequences.Preview:
    """Say which steps *command* would reverse or repeat, before anything is changed."""
    from supervisor.cli.common import connection

    if not command.affects_steps:
        return consequences.Preview([])
    with connection(settings) as conn:
        run, schema, more = PsycopgAdapter(conn).run, settings.schema_, False
        if not isinstance(jobs, list):
            _, jobs, more = run(paging.count(schema, jobs, most=COUNTED, kept=COUNTED))
        try:
            found = run(consequences.preview(schema, command, jobs, more=more))
        except Exception as error:
            if sqlstate(error) != NOT_PERMITTED:  # the command itself needs no right on a table
                raise
            say("this role may not read steps, so the steps that are compensated or run again are not listed")
            return consequences.Preview([])
    for line in lines(found):
        say(clean(line))
    if found.undecided:
        say("to choose, run `supervisor jobs retry` with --dependent keep or --dependent repeat (and --dry-run first)")
    if any(line.effect == "orphan" for line in found.found):
        say("`supervisor jobs retry --skip-orphans` leaves out the child jobs of compensated workflows")
    if again := next((line for line in found.found if line.effect.endswith("message_again")), None):
        say(f"if a message is wrong, find and discard it with `supervisor jobs discard {again.first}`")
    return found


def without_orphans(command: JobCommand, settings: Settings, jobs: Selection | list[int]) -> Selection | list[int]:
    """Apply --skip-orphans to *jobs*, so that counts, plans and canaries agree with the command."""
    from supervisor.cli.common import connection

    if not (isinstance(command, RetryJobs) and command.skip_orphans):
        return jobs
    with connection(settings) as conn:
        run, schema = PsycopgAdapter(conn).run, settings.schema_
        if isinstance(jobs, list):
            return sorted(set(jobs) - run(command.orphans_among(schema, jobs)))
        return run(command.narrowed(schema, jobs))


def look(
    command: JobCommand, settings: Settings, wanted: Selection, plan_file: str | None
) -> tuple[paging.Counted, int]:
    """Find the jobs that *command* would change, and count the running ones that it would leave alone.

    Write the ids of both to *plan_file*, if it is given.
    """
    from supervisor.cli.common import connection

    schema, spared = settings.schema_, list[int]()
    most, kept = (COUNTED, _NAMED) if plan_file is None else (None, None)
    with connection(settings) as conn:
        adapter = PsycopgAdapter(conn)
        adapter.run(command.check(schema, wanted))
        if command.spares_running and "running" in wanted.statuses:
            spared = adapter.run(paging.count(schema, replace(wanted, statuses=("running",)), kept=None)).ids
            wanted = replace(wanted, statuses=tuple(status for status in wanted.statuses if status != "running"))
        found = adapter.run(paging.count(schema, wanted, most=most, kept=kept))
        _tell_skipped(adapter, schema, wanted, found)
    if plan_file is not None:
        plan.write(plan_file, sorted({*found.ids, *spared}))
    return found._replace(ids=found.ids[:_NAMED]), len(spared)


def carry_out(
    command: JobCommand, settings: Settings, jobs: Selection | list[int], *, yes: bool, dry_run: bool
) -> Answer:
    """Apply *command* to *jobs*. For a filter, ask the user first, unless *yes*. A *dry_run* is rolled back."""
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn

    from supervisor.cli import output
    from supervisor.cli.common import connection

    schema, screen = settings.schema_, output.console(stderr=True)
    columns = (TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn(), TimeRemainingColumn())
    reached = 0

    def watch(answer: Answer, size: int) -> None:
        nonlocal reached
        reached = answer.done + answer.asked
        progress.advance(bar, size)

    with connection(settings, dry_run=dry_run) as conn:
        adapter, start = PsycopgAdapter(conn), None
        if isinstance(jobs, list):
            total: int | None = len(jobs)
        else:
            start = adapter.run(paging.begin(schema))
            found = adapter.run(paging.count(schema, jobs, start, most=COUNTED, kept=_NAMED))
            _tell_skipped(adapter, schema, jobs, found, start)
            total = _confirmed(command, found, yes)
        shown = screen.is_terminal and (total is None or total > paging.BATCH)
        with Progress(*columns, console=screen, transient=True, disable=not shown) as progress:
            bar = progress.add_task(command.verb, total=total)
            try:
                return adapter.run(command.carry_out(schema, jobs, start, watch))
            except BaseException:
                progress.stop()
                if reached:
                    say(f"interrupted after {counted(reached, 'job, which stays', 'jobs, which stay')} changed")
                raise


def _tell_skipped(
    adapter: PsycopgAdapter, schema: str, wanted: Selection, found: paging.Counted, start: paging.Place | None = None
) -> None:
    """Say which jobs the filter leaves out, although the user may expect them among those *found*."""

    def others(wider: Selection) -> int:
        return 0 if found.more else adapter.run(paging.count(schema, wider, start, most=COUNTED)).total - found.total

    if wanted.no_follow_ups and (skipped := others(replace(wanted, no_follow_ups=False))) > 0:
        say(
            f"skipping {count(skipped)} failure handler jobs (when_dead handlers and their child jobs), which may be "
            "compensations: to include them, select them with --kind"
        )
    if wanted.no_rejected and (skipped := others(replace(wanted, no_rejected=False))) > 0:
        say(
            f"skipping {counted(skipped, 'job that was', 'jobs that were')} rejected on purpose (Reject): "
            "to retry one, give its id"
        )
    if wanted.no_replaced and (skipped := others(replace(wanted, no_replaced=False))) > 0:
        say(
            f"skipping {counted(skipped, 'child job that was', 'child jobs that were')} replaced: "
            "to retry one, give its id"
        )
    only_scheduled = "scheduled" in wanted.statuses and {"waiting", "queued"}.isdisjoint(wanted.statuses)
    if only_scheduled and (skipped := others(replace(wanted, statuses=(*wanted.statuses, "waiting")))) > 0:
        say(
            f"skipping {count(skipped)} waiting jobs, such as those that sleep in a step: to include them, use "
            "--status scheduled,waiting"
        )


def _confirmed(command: JobCommand, found: paging.Counted, yes: bool) -> int | None:
    """Ask the user for a confirmation, unless *yes*. Return how many jobs match, or None if not all were counted."""
    if found.total and not yes:
        if not sys.stdin.isatty():
            raise CommandFailed(
                f"the filter matches {in_words(found)}: to {command.verb} them without confirmation, add --yes",
                exit_codes.USAGE,
            )
        typer.confirm(f"{command.verb} {in_words(found)}?", abort=True, err=True)
    return None if found.more else found.total
