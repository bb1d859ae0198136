"""The common part of all commands for many jobs: shared options, dry run, confirmation, output and exit code.

    command line --> a command's own options -> CommandForm
                 --> ids, or the filter's options                  --dry-run: print how many jobs match, do nothing
                 --> How                              |
                                                      '-- confirmation, batches --> output and exit code

Always true: a command takes either ids or a filter. All commands share these options and ask for a confirmation in the
same way. A command fails exactly if it did not change a job that was given by id, or left a job alone.

Elsewhere: the commands (control/job_commands.py); their own options and output (job_commands.py); the filter
(selection.py); confirmation and progress (matching_jobs.py).
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from inspect import Parameter, Signature, signature
from typing import Annotated, Any, TypeVar

import typer

from supervisor.cli import plan
from supervisor.cli.error_report import say, wrong_use
from supervisor.cli.job_commands import FORMS, CommandForm
from supervisor.cli.matching_jobs import announce, carry_out, in_words, look, without_orphans
from supervisor.cli.options import DatabaseUrl, DryRun, Json, Plan, Schema, Yes
from supervisor.cli.selection import as_wrong_use, chosen, filter_options, option_of
from supervisor.control.commands import JobCommand
from supervisor.control.job_commands import DeleteJobs
from supervisor.control.selection import CONDITIONS, Selection
from supervisor.runtime import exit_codes

_NAMED = 10
_IDS = Annotated[
    list[int] | None,
    typer.Argument(metavar="[ID]...", help="Job ids. Give either ids or filter options.", show_default=False),
]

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
    """Make the function for the command line from *kind*. It has the shared options and the command's own ones."""
    form = FORMS.get(kind)

    def run(**options: Any) -> None:
        with as_wrong_use():
            _give(_made(form, options) if form else CommandForm(kind()), _jobs(kind, options), _made(How, options))

    ids = Parameter("ids", Parameter.POSITIONAL_OR_KEYWORD, default=None, annotation=_IDS)
    own = _parameters(form).values() if form else ()
    run.__doc__ = kind.__doc__
    vars(run)["__signature__"] = Signature([ids, *own, *filter_options(kind.statuses), *_parameters(How).values()])
    return run


def _parameters(part: type) -> Mapping[str, Parameter]:
    return signature(part, eval_str=True).parameters


def _made(part: type[T], options: Mapping[str, Any]) -> T:
    """Make an object of class *part* from those *options* that it takes."""
    return part(**{name: options[name] for name in _parameters(part) if name in options})


def _jobs(kind: type[JobCommand], options: Mapping[str, Any]) -> Selection | list[int]:
    """The ids that the options give, or their filter. Without --status, it reaches all that the command can change."""
    if any(options[name] not in (None, []) for name in CONDITIONS) == bool(options["ids"]):
        if options["ids"]:
            raise wrong_use("[ID]...", "or a filter is required, but not both: leave out the ids or the filter options")
        raise wrong_use(
            "[ID]...",
            f"or a filter is required: give job ids, as in `supervisor jobs {kind.name} 42`, or select jobs with "
            + ", ".join(map(option_of, CONDITIONS)),
        )
    if options["ids"]:
        return sorted(set(options["ids"]))
    return chosen(options, lambda values: kind.select({"status": kind.statuses, **values}), strict=kind is DeleteJobs)


def _give(form: CommandForm, jobs: Selection | list[int], how: How) -> None:
    from supervisor.cli import output
    from supervisor.cli.common import load

    unplanned = set[int]()
    if how.plan is not None and not how.dry_run:
        planned = plan.read(how.plan)
        if isinstance(jobs, list):
            jobs, unplanned = sorted(planned.intersection(jobs)), set(jobs) - planned
        else:
            jobs = replace(jobs, among=tuple(sorted(planned)))
    settings = load(database_url=how.database_url, schema=how.schema)
    form.check(settings, jobs)
    form.prepare(settings, jobs)
    given = form.command
    consequences = announce(given, settings, jobs, form.lines).document()
    jobs = without_orphans(given, settings, jobs)
    if how.dry_run and isinstance(jobs, Selection):
        found, spared = look(given, settings, jobs, how.plan)
        if how.as_json:
            running = {"running": spared} if given.spares_running else {}
            output.print_json({"jobs": found.total, "more": found.more, "first": found.ids, **running, **consequences})
        else:
            left = f", and leave {spared:,} running jobs alone" if spared else ""
            output.console().print(f"would {given.verb} {in_words(found)}{left}", style="yellow")
        return
    if not how.dry_run and form.instead(settings, jobs, as_json=how.as_json):
        return
    answer = carry_out(given, settings, jobs, yes=how.yes, dry_run=how.dry_run)
    missing = sorted(unplanned.union(answer.missing))
    if how.plan is not None and how.dry_run and isinstance(jobs, list):
        plan.write(how.plan, sorted(set(jobs).difference(missing, answer.left)))
    if how.as_json:
        output.print_json({**form.document(answer), "missing": missing, **consequences})
    else:
        if how.dry_run and sys.stdout.isatty():  # scripts may parse the summary, so in a pipe it has no prefix
            output.console().print("a real run would report: ", style="yellow", end="")
        elif how.dry_run and answer.done + answer.asked:
            say("nothing was changed; a real run would report:")
        form.tell(output.console(), answer)
        if answer.left:
            say(f"skipped: {_some(answer.left)}: {given.why_left}")
        if unfit := sorted(set(missing).difference(form.refused)):
            say(f"{given.unfit}{', or not in the plan' if unplanned else ''}: {_some(unfit)}{form.unfit_hint}")
        if how.dry_run and answer.done + answer.asked:
            say("DRY RUN: the lines above show what would happen. To do it, run the command without --dry-run")
    if answer.added:
        say(
            f"enqueued while the command ran, possibly as failure handlers: {_some(answer.added)}: {given.verb} again "
            "when they have finished"
        )
    if missing or answer.left:
        raise typer.Exit(exit_codes.FAILED)


def _some(ids: list[int]) -> str:
    """The first of *ids* as text."""
    more = f" and {len(ids) - _NAMED} more" if len(ids) > _NAMED else ""
    return ("job " if len(ids) == 1 else "jobs ") + ", ".join(map(str, ids[:_NAMED])) + more
