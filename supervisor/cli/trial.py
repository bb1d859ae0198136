"""`supervisor jobs retry` with --rehearse or --canary: test a retry, or begin it with a few jobs.

Elsewhere: the rehearsal (rehearsal/); the rounds of a canary (control/canary.py); the command (job_commands.py).
"""

from __future__ import annotations

import re
import time
from typing import TYPE_CHECKING

import typer

from supervisor.cli.error_report import CommandFailed, wrong_use
from supervisor.control import paging
from supervisor.runtime import exit_codes

if TYPE_CHECKING:
    from supervisor.adapters.psycopg import PsycopgAdapter
    from supervisor.control.selection import Selection
    from supervisor.settings import Settings

MOST_REHEARSED = 10_000
_STYLES = {
    "done": "green",
    "waits": "green",
    "gone": "dim",
    "lacks": "yellow",
    "outside": "yellow",
    "unknown": "yellow",
}


def read_share(text: str) -> float:
    """The share that --canary gives, such as 1% or 0.5%."""
    found = re.fullmatch(r"(\d{1,3}(?:\.\d+)?)\s*%", text.strip())
    if found is None or not 0 < float(found[1]) <= 100:
        raise wrong_use("--canary", "must be a percentage of the jobs, such as 1%")
    return float(found[1]) / 100


def _ids(adapter: PsycopgAdapter, schema: str, jobs: Selection | list[int]) -> list[int]:
    """The jobs that the command is about."""
    return jobs if isinstance(jobs, list) else adapter.run(paging.count(schema, jobs, kept=None)).ids


def rehearse(settings: Settings, jobs: Selection | list[int], count: int, *, as_json: bool) -> None:
    """Run a sample of the jobs in transactions that are rolled back, and print how they would end."""
    from supervisor import rehearsal
    from supervisor.adapters.psycopg import PsycopgAdapter
    from supervisor.cli import output
    from supervisor.cli.common import connection
    from supervisor.db.configured_database import database
    from supervisor.db.queries import failures

    schema = settings.schema_
    with database(settings) as url:
        with connection(settings) as conn:
            every = _ids(PsycopgAdapter(conn), schema, jobs)
            sample = failures.dead_kinds(conn, schema, rehearsal.sample(every, count))
        found = rehearsal.rehearse(
            url, schema, settings.modules, sample, statement_timeout_s=settings.statement_timeout_s
        )
    alike = rehearsal.grouped(found)
    traces = rehearsal.traces(found)
    good = all(result.end in rehearsal.GOOD for result in alike)
    if as_json:
        ends = [result.document() for result in alike]
        output.print_json({"jobs": len(every), "rehearsed": len(found), "ends": ends, "traces": traces})
    else:
        out = output.console()
        head = f"{output.count(len(found))} of {output.count(len(every))} jobs rehearsed; {traces}"
        out.print(output.clean(head), markup=False, highlight=False)
        for result in alike:
            out.print(output.clean(result.text), style=_STYLES.get(result.end, "red"), markup=False, highlight=False)
        out.print(rehearsal.BLIND_SPOT, style="dim")
    if not good:
        raise typer.Exit(exit_codes.FAILED)


def canary(settings: Settings, jobs: Selection | list[int], share: float, *, as_json: bool) -> None:
    """Retry a share of the jobs, then larger shares. Stop when they fail again."""
    from supervisor.adapters.psycopg import PsycopgAdapter
    from supervisor.cli import output
    from supervisor.cli.common import connection
    from supervisor.control.canary import LOOK_EVERY_S, Canary

    schema = settings.schema_
    screen = output.console(stderr=True)
    with connection(settings) as conn:
        adapter = PsycopgAdapter(conn)
        one = Canary(_ids(adapter, schema, jobs), share)
        last_printed = ""
        try:
            while True:
                adapter.run(one.go_on(schema))
                if one.state != "running":
                    break
                if one.text != last_printed:
                    last_printed = one.text
                    screen.print(last_printed, style="dim", highlight=False)
                time.sleep(LOOK_EVERY_S)
        except KeyboardInterrupt:
            raise CommandFailed(f"interrupted: {one.text}. The remaining jobs stay dead") from None
    if as_json:
        output.print_json(
            {"state": one.state, "jobs": one.total, "retried": one.retried, "good": one.good, "failed": one.failed,
             "left": one.left}
        )  # fmt: skip
    else:
        output.console().print(one.text, style="green" if one.state == "done" else "bold red", highlight=False)
    if one.state == "stopped":
        raise typer.Exit(exit_codes.FAILED)
