"""Runs the demo: creates a fresh schema, starts the service, runs the stages and shows the report.

Always true: a run is repeated only if the machine was seen to stall, and never silently.
"""

import time
from typing import Final

from rich.console import Console

from supervisor.core.db.queries.demo import lab_database
from supervisor.tools.demo.figures import DemoReport
from supervisor.tools.demo.screen import Screen, show_report
from supervisor.tools.demo.service_process import DemoFailed, DemoService
from supervisor.tools.demo.setup import LEASE_S, SETTINGS, Setup
from supervisor.tools.demo.stages import Stages

_LEASES_S: Final = (LEASE_S, 2.0, 10.0)
"""The lease in each run. A machine that has stalled once is likely to do so again."""
_MAX_RUNS: Final = len(_LEASES_S)


def run_demo_stages(database_url: str, console: Console) -> DemoReport:
    """Run the demo on the database at *database_url*, and show it on *console*.

    Raises:
        SupervisorError: The demo could not start. Later errors are in the report's `failure`.
    """
    report = _run_once(database_url, console, 1)
    while (stall_reason := _stall_reason(report)) and report.run < _MAX_RUNS:
        console.print(f"{stall_reason} Starting run {report.run + 1} of at most {_MAX_RUNS}.", style="yellow")
        report = _run_once(database_url, console, report.run + 1)
    show_report(console, report)
    if stall_reason:
        console.print(f"{stall_reason} Try again when they are less busy.", style="yellow")
    return report


def _stall_reason(report: DemoReport) -> str | None:
    """Why the wrong figures of *report* say nothing about the supervisor, if that is so."""
    if report.ok or not (report.stalled or report.acted_late):
        return None
    lease = f"a lease of {report.lease_s * 1000:.0f} ms was not renewed in time"
    return f"The machine or the database stalled: {lease if report.stalled else 'the demo sent a signal too late'}."


def _run_once(database_url: str, console: Console, run: int) -> DemoReport:
    report = DemoReport(run=run, lease_s=_LEASES_S[run - 1])
    started_at = time.monotonic()
    with lab_database(database_url) as db:
        service = DemoService(
            {
                **SETTINGS,
                "lease_s": report.lease_s,
                "database_url": database_url,
                "lab_database_url": db.calls_conninfo,
            },
        )
        try:
            with Screen(console) as screen:
                stages = Stages(Setup(db, service, screen, report))
                in_order = (
                    stages.start,
                    stages.enqueue,
                    stages.wait_for_jobs,
                    stages.check_outcomes,
                    stages.crash,
                    stages.stop,
                )
                for number, stage in enumerate(in_order):
                    screen.begin(number)
                    stage()
        except DemoFailed as error:
            report.failure = str(error)
        finally:
            service.close()
        report.seconds = time.monotonic() - started_at
        report.stalled = service.stalled
    return report
