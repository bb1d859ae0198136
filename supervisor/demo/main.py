"""Runs the demo: creates a fresh schema, starts the service, runs the stages and shows the report."""

import time

from rich.console import Console

from supervisor.db.queries.demo import lab_database
from supervisor.demo.figures import DemoReport
from supervisor.demo.screen import Screen, show_report
from supervisor.demo.service_process import DemoFailed, LabService
from supervisor.demo.setup import SETTINGS, Setup
from supervisor.demo.stages import Stages


def run_lab(database_url: str, console: Console) -> DemoReport:
    """Run the demo on the database at *database_url*, and show it on *console*.

    Raises:
        SupervisorError: The demo could not start. Later errors are in the report's `failure`.
    """
    report = DemoReport()
    began = time.monotonic()
    with lab_database(database_url) as db:
        service = LabService(
            {**SETTINGS, "database_url": database_url, "lab_database_url": db.calls_conninfo},
        )
        try:
            with Screen(console) as screen:
                stages = Stages(Setup(db, service, screen, report))
                in_order = (stages.start, stages.enqueue, stages.clear, stages.look, stages.die, stages.stop)
                for number, stage in enumerate(in_order):
                    screen.begin(number)
                    stage()
        except DemoFailed as error:
            report.failure = str(error)
        finally:
            service.close()
        report.seconds = time.monotonic() - began
    show_report(console, report)
    return report
