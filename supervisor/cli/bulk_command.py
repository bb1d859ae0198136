"""The common part of all commands for many jobs: shared options, dry run, confirmation, output and exit code.

    command line --> a command's own options -> JobCommand
                 --> JobSelection ------------> ids or a filter    --dry-run: print how many jobs match, do nothing
                 --> How                              |
                                                      '-- confirmation, batches --> output and exit code

Always true: the class of a command defines only its texts, its job states and its own options. All commands share the
other options and ask for a confirmation in the same way. A command fails exactly if it did not change a job that was
given by id, or left a job alone.

Elsewhere: the commands (job_commands.py); which jobs (selection.py); confirmation and batches (matching_jobs.py).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from inspect import Parameter, Signature, signature
from typing import Annotated, Any, TypeVar

import typer

from supervisor.cli import plan
from supervisor.cli.error_report import say
from supervisor.cli.matching_jobs import JobCommand, MatchingJobs, carry_out, look
from supervisor.cli.options import DatabaseUrl, DryRun, Json, Plan, Schema, Yes
from supervisor.cli.selection import JobSelection, choices
from supervisor.runtime import exit_codes

_NAMED = 10

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class How:
    """The options that say how a command is carried out. Each field is an option."""

    dry_run: DryRun = False
    plan: Plan = None
    yes: Yes = False
    database_url: DatabaseUrl = None
    schema: Schema = None
    as_json: Json = False


def command(kind: type[JobCommand]) -> Callable[..., None]:
    """Make the function for the command line from *kind*. It has the shared options and the command's own ones.

    The docstring of *kind* is the command's help text.
    """

    def run(**options: Any) -> None:
        _give(_made(kind, options), _made(JobSelection, options), _made(How, options))

    run.__doc__ = kind.__doc__
    vars(run)["__signature__"] = Signature(list(_options(kind)))
    return run


def _parameters(part: type) -> Mapping[str, Parameter]:
    return signature(part, eval_str=True).parameters


def _made(part: type[T], options: Mapping[str, Any]) -> T:
    """Make an object of class *part* from those *options* that it takes."""
    return part(**{name: options[name] for name in _parameters(part) if name in options})


def _options(kind: type[JobCommand]) -> Iterator[Parameter]:
    states = choices(kind.statuses)
    selecting = dict(_parameters(JobSelection))
    yield selecting.pop("ids")
    if "dead" not in kind.statuses:
        del selecting["failure"]
    yield from _parameters(kind).values()
    status = selecting.pop("status")
    if len(states) > 1:
        again = "; repeatable" if len(kind.statuses) > 1 else ""
        help_text = f"{', '.join(states[:-1])} or {states[-1]}{again}."
        option = typer.Option("--status", "-s", help=help_text, show_default=False)
        yield status.replace(annotation=Annotated[list[str] | None, option])
    yield from selecting.values()
    yield from _parameters(How).values()


def _give(given: JobCommand, selection: JobSelection, how: How) -> None:
    from supervisor.cli import output
    from supervisor.cli.common import load

    ids, wanted = selection.ids, selection.filter(given.statuses)
    unplanned: set[int] = set()
    if how.plan is not None and not how.dry_run:
        planned = plan.read(how.plan)
        if wanted is None:
            ids, unplanned = sorted(planned.intersection(ids or ())), set(ids or ()) - planned
        else:
            wanted = replace(wanted, among=planned)
    settings = load(database_url=how.database_url, schema=how.schema)
    if how.dry_run and wanted is not None:
        _say_found(given, look(settings, wanted, how.plan), as_json=how.as_json)
        return
    if not how.dry_run and given.instead(settings, ids, wanted, as_json=how.as_json):
        return
    missing = sorted(unplanned.union(carry_out(given, settings, ids, wanted, yes=how.yes, dry_run=how.dry_run)))
    if how.plan is not None and how.dry_run:
        plan.write(how.plan, sorted(set(ids or ()).difference(missing, given.left)))
    if how.as_json:
        output.print_json({**given.document(), "missing": missing})
    else:
        given.tell(output.console())
        if given.left:
            say(f"left alone: {_some(given.left)}: {given.why_left}")
        if missing:
            say(f"{given.unfit}{', or not in the plan' if unplanned else ''}: {_some(missing)}")
    if missing or given.left:
        raise typer.Exit(exit_codes.FAILED)


def _say_found(given: JobCommand, found: MatchingJobs, *, as_json: bool) -> None:
    """Print which jobs match the filter, for --dry-run."""
    from supervisor.cli import output

    if as_json:
        output.print_json({"jobs": found.total, "more": found.more, "first": found.first})
    else:
        output.console().print(f"would {given.word} {found.words}", style="yellow")


def _some(ids: list[int]) -> str:
    """The first of *ids* as text."""
    more = f" and {len(ids) - _NAMED} more" if len(ids) > _NAMED else ""
    return ("job " if len(ids) == 1 else "jobs ") + ", ".join(map(str, ids[:_NAMED])) + more
