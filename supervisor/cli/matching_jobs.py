"""Apply one command to many jobs in batches. The jobs are given by ids or by a filter.

    ids      --------------------------------> batches --apply--> the result for each job
    filter --count, ask--> ids, page by page --^
           --count------> print the count, and do nothing         (--dry-run)

Always true: each batch is committed by itself. If a long command is interrupted, the finished batches stay done, the
command prints how many jobs it changed, and it can be repeated. A filter never reaches jobs that were enqueued after
the command began.

Elsewhere: the statements (db/queries/job_commands.py); the commands (job_commands.py); options, output and exit codes
(bulk_command.py).
"""

from __future__ import annotations

import sys
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Any, ClassVar, NamedTuple, TypeAlias

import typer

from supervisor.cli import plan

if TYPE_CHECKING:
    from rich.console import Console

    from supervisor.adapters.operation import Operation
    from supervisor.adapters.psycopg import PsycopgAdapter
    from supervisor.db.queries.operator import Filter
    from supervisor.settings import Settings

COUNTED = 100_000
_NAMED = 5


class Answered(NamedTuple):
    """The result of a batch: the jobs that were changed, and those that were found but left alone.

    Jobs of the batch in neither of the two were not found in a fitting state.
    """

    done: Collection[int]
    left: Collection[int] = ()


ApplyToBatch: TypeAlias = "Callable[[list[int]], Operation[None]]"


class JobCommand(ABC):
    """A command for many jobs: what it does to a batch, and how it reports the result.

    There is a class for each command. An object stands for one call of the command.

    Attributes:
        word: The verb, as in "retry 41 jobs?".
        statuses: The states of jobs that the command can change.
        unfit: Why jobs that were given by id were not changed. Printed before their ids.
        why_left: Why the jobs in `left` were not changed. Printed after their ids.
        left: Jobs that the command found, but left alone.
    """

    word: ClassVar[str]
    statuses: ClassVar[tuple[str, ...]]
    unfit: ClassVar[str]
    why_left: ClassVar[str]

    def __init__(self) -> None:
        self.left: list[int] = []

    @abstractmethod
    def operation(self, schema: str, batch: list[int]) -> Operation[Answered]:
        """Apply the command to *batch*."""

    def instead(self, settings: Settings, ids: list[int] | None, wanted: Filter | None, *, as_json: bool) -> bool:
        """Do something else with the jobs, if an option says so. Return whether that was done."""
        return False

    @abstractmethod
    def document(self) -> dict[str, Any]:
        """The result for programs, as JSON."""

    @abstractmethod
    def tell(self, out: Console) -> None:
        """Print the result for people."""


class MatchingJobs(NamedTuple):
    """The jobs that match a filter: their number, the first few ids, and whether there are more than were counted."""

    total: int
    first: list[int]
    more: bool

    @property
    def words(self) -> str:
        """The number of jobs and the first ids, as text."""
        from supervisor.cli import output

        some = f" (ids {', '.join(map(str, self.first))}{', ...' if self.total > len(self.first) else ''})"
        return f"{output.count(self.total, self.more)} jobs{some if self.first else ''}"


def look(settings: Settings, wanted: Filter, plan_file: str | None) -> MatchingJobs:
    """Find the jobs that a command with this filter would reach. Write all their ids to *plan_file*, if it is given."""
    from supervisor.adapters.psycopg import PsycopgAdapter
    from supervisor.cli.common import connection
    from supervisor.db.queries import job_commands

    with connection(settings) as conn:
        adapter = PsycopgAdapter(conn)
        if plan_file is None:
            return _found(adapter, settings.schema_, wanted, adapter.run(job_commands.last_id(settings.schema_)))
        ids = adapter.run(job_commands.all_matching(settings.schema_, wanted))
    plan.write(plan_file, ids)
    return MatchingJobs(len(ids), ids[:_NAMED], False)


def carry_out(
    command: JobCommand,
    settings: Settings,
    ids: list[int] | None,
    wanted: Filter | None,
    *,
    yes: bool,
    dry_run: bool = False,
) -> list[int]:
    """Apply *command* to the jobs with these *ids*, or to all jobs that match *wanted*.

    For a filter, ask the user first, unless *yes*. In a *dry_run*, all changes are rolled back.

    Returns:
        Those of *ids* that were not found in a fitting state. The list is empty for a filter: it is no error if a job
        ends before its batch.
    """
    from supervisor.adapters.psycopg import PsycopgAdapter
    from supervisor.cli.common import connection
    from supervisor.db.queries import job_commands

    schema = settings.schema_
    with connection(settings, dry_run=dry_run) as conn:
        adapter = PsycopgAdapter(conn)
        if wanted is None:
            distinct = sorted(set(ids or ()))
            return _send(command, adapter, schema, lambda batch: job_commands.for_ids(distinct, batch), len(distinct))
        upto = adapter.run(job_commands.last_id(schema))
        total = _confirmed(command, _found(adapter, schema, wanted, upto), yes)
        _send(command, adapter, schema, lambda batch: job_commands.for_each(schema, wanted, upto, batch), total)
        return []


def _send(
    command: JobCommand,
    adapter: PsycopgAdapter,
    schema: str,
    all_of: Callable[[ApplyToBatch], Operation[None]],
    total: int | None,
) -> list[int]:
    """Run the operation of *all_of*, which applies the command batch by batch. Return the ids that were not found."""
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn

    from supervisor.cli import output
    from supervisor.cli.error_report import say
    from supervisor.db.queries.job_commands import PAGE

    screen = output.console(stderr=True)
    columns = (TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn(), TimeRemainingColumn())
    shown = screen.is_terminal and (total is None or total > PAGE)
    reached = 0
    missing: list[int] = []
    with Progress(*columns, console=screen, transient=True, disable=not shown) as progress:
        bar = progress.add_task(command.word, total=total)

        def batch(ids: list[int]) -> Operation[None]:
            nonlocal reached
            answer = yield from command.operation(schema, ids)
            reached += len(answer.done)
            missing.extend(sorted(set(ids).difference(answer.done, answer.left)))
            progress.advance(bar, len(ids))

        try:
            adapter.run(all_of(batch))
        except BaseException:
            progress.stop()
            if reached:
                say(f"interrupted after {output.count(reached)} jobs, which stay changed")
            raise
    return missing


def _found(adapter: PsycopgAdapter, schema: str, wanted: Filter, upto: int) -> MatchingJobs:
    from supervisor.db.queries import job_commands

    count, first = adapter.run(job_commands.count(schema, wanted, upto, most=COUNTED))
    return MatchingJobs(min(count, COUNTED), first[:_NAMED], count > COUNTED)


def _confirmed(command: JobCommand, found: MatchingJobs, yes: bool) -> int | None:
    """Ask the user for a confirmation, unless *yes*. Return how many jobs match, or None if not all were counted."""
    from supervisor.cli.error_report import CommandFailed
    from supervisor.runtime import exit_codes

    if found.total and not yes:
        if not sys.stdin.isatty():
            raise CommandFailed(
                f"{found.words} match the filter: to {command.word} them without a question, give --yes",
                exit_codes.USAGE,
            )
        typer.confirm(f"{command.word} {found.words}?", abort=True, err=True)
    return None if found.more else found.total
