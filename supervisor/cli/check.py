"""`supervisor check`: says what the code in this directory would do with the jobs that wait, before it is deployed."""

from __future__ import annotations

import math
import threading
from typing import TYPE_CHECKING, Annotated, Final

import typer

from supervisor.cli.doctor import STYLES, FailOn
from supervisor.cli.options import CeleryApp, DatabaseUrl, Json, Schema, SkipDown

if TYPE_CHECKING:
    from supervisor.preflight.findings import Findings
    from supervisor.settings import Settings

_AT_ONCE: Final = 4
"""How many databases are checked at a time. Each has processes that import the handlers."""


def check(
    handlers: Annotated[
        str | None,
        typer.Option(metavar="MODULES", help="The modules with the new handlers, as for run.", show_default=False),
    ] = None,
    celery: CeleryApp = None,
    queue: Annotated[
        list[str] | None, typer.Option(metavar="NAME", help="Only this queue; repeatable.", show_default=False)
    ] = None,
    ignore_kind: Annotated[
        list[str] | None,
        typer.Option(metavar="KIND", help="A kind that another supervisor runs; repeatable.", show_default=False),
    ] = None,
    dead: Annotated[
        bool, typer.Option("--dead", help="Check dead and cancelled jobs too, as a retry would find them.")
    ] = False,
    fail_on: Annotated[
        FailOn, typer.Option(help="Exit with 3, or 4 for a problem, if a finding is this bad or worse.")
    ] = FailOn.WARNING,
    time_limit: Annotated[
        float, typer.Option(min=1.0, metavar="SECONDS", help="Jobs that are not checked by then are a problem.")
    ] = 600.0,
    if_migrated: Annotated[
        bool, typer.Option("--if-migrated", help="Pass if the database has no queue yet, as before a first deploy.")
    ] = False,
    strict: Annotated[
        bool, typer.Option("--strict", help="Check as with SUPERVISOR_REPLAY=strict: which handlers must change?")
    ] = False,
    skip_down: SkipDown = False,
    database_url: DatabaseUrl = None,
    schema: Schema = None,
    as_json: Json = False,
) -> None:
    """Check new handlers against the jobs that wait. Changes nothing. Exit code: 0, 3 for warnings, 4 for problems.

    With --json, the field `check` names the sort of each finding.

    Problems: `kind`, `payload` and `key` mean that the new code lacks the handler, does not take the arguments, or
    lacks the key of encryption. With `step` it cannot read or match a stored step. With `order` it has renamed one, or
    put a new one before it. With `error` it raises on its way through them. With `unchecked` it has ended the check's
    process, or outlasted --time-limit.

    Warnings: with `unknown` the code needs the network, changes a file or takes over 30 s, between its steps or in a
    start hook. With `agent` release 0.2.0 has begun the run of an agent. Such jobs could not be judged. With `shared`
    a step has a name that an unrelated step has had. With `strict` the source of a strict handler has a branch, a time
    limit or a transaction that does not go through `job` as it must.

    Notes: `skipped` is a stored step that the code no longer has. `former` is a renamed step that a follow-up will see
    under its stored name.

    For a Celery application, `refused` is a problem: tasks cannot run. `ignored` is a warning: a setting or option has
    no effect. `differs` is a note: it works differently, or is no longer needed.

    Error hooks are not called. Django's ORM can read.
    """
    from supervisor.cli import output
    from supervisor.cli.common import load
    from supervisor.cli.each_database import EachDatabase, patience_s
    from supervisor.db.configured_database import database
    from supervisor.db.queries.preflight import Wanted
    from supervisor.errors import SchemaMissing
    from supervisor.preflight import caller
    from supervisor.preflight.findings import LEVELS, Findings
    from supervisor.runtime import exit_codes

    settings = load(
        several=True,
        database_url=database_url,
        schema=schema,
        handlers=handlers,
        celery=celery,
        replay="strict" if strict else None,
    )
    room = threading.Semaphore(_AT_ONCE)

    def work(one: Settings) -> Findings:
        with database(one) as url, room:
            try:
                return caller.check(url, one, Wanted(queue or [], ignore_kind or [], dead), limit_s=time_limit)
            except SchemaMissing:
                if not if_migrated:
                    raise
                return Findings()

    if settings.database_names:
        rounds = math.ceil(len(settings.database_names) / _AT_ONCE)
        each = EachDatabase(settings, work, limit_s=(rounds + 1) * patience_s(settings) + rounds * time_limit)
        each.run(None if as_json else _show)
        if as_json:
            output.print_json(each.document(Findings.document))
        each.exit_if_failed(skip_down=skip_down)
        found = list(each.results.values())
    else:
        found = [work(settings)]
        if as_json:
            output.print_json(found[0].document())
        else:
            _show(found[0])
    worst = min((group.level for one in found for group in one.groups), key=LEVELS.index, default=None)
    if worst is not None and fail_on is not FailOn.NEVER and LEVELS.index(worst) <= LEVELS.index(fail_on.value):
        raise typer.Exit(exit_codes.PROBLEMS if worst == "problem" else exit_codes.WARNINGS)


def _show(findings: Findings) -> None:
    from rich.text import Text

    from supervisor.cli import output
    from supervisor.preflight.findings import RULES

    out = output.console()

    def line(head: tuple[str, str], text: str) -> None:
        text = output.hanging(output.clean(text), 9, out.width) if output.has_width() else output.clean(text)
        out.print(Text.assemble((f"{head[0]:<9}", head[1]), text), soft_wrap=True)

    for group in findings.groups:
        line((group.level, STYLES[group.level]), group.what)
        if group.examples:
            line(("  e.g.", "dim"), ", ".join(map(str, group.examples)))
        line(("  do", "bold"), RULES[group.rule].remedy)
    checked = f"{findings.jobs:,} jobs ({findings.replayed:,} with steps) and {findings.schedules:,} schedules checked"
    out.print(checked + ("" if findings.groups else ": all would go on"), soft_wrap=True)
