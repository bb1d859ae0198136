"""Serves a web application of docs/examples with its one command, and kills its workers."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from bench.tools.ports import free_port
from tests.support.browser import Browser
from tests.support.database import Database
from tests.support.page_programs import environment
from tests.support.service import ROOT
from tests.support.waiting import wait_until


@dataclass
class ExampleApp:
    db: Database
    address: str
    log: Path

    def kill_busy_workers(self) -> int:
        """Kill the workers that hold a job, and return their number."""
        workers = self.db.rows("select distinct locked_by from supervisor.jobs where status = 'running'")
        lines = self.log.read_text().splitlines()
        starts = [json.loads(one) for one in lines if '"worker.started"' in one or '"extra_worker.started"' in one]
        killed = 0
        for (worker,) in workers:
            with suppress(ProcessLookupError):  # its jobs have not been recovered yet
                os.kill([one["pid"] for one in starts if worker.endswith(f"/{one['slot']}")][-1], signal.SIGKILL)
                killed += 1
        return killed


@contextmanager
def served(example: str, db: Database, browser: Browser, place: Path, **settings: str) -> Iterator[ExampleApp]:
    """Open the example's page in *browser*. At the end, the application must shut down cleanly."""
    port, log = free_port(), place / "log"
    with log.open("w") as out:
        server = subprocess.Popen(
            [sys.executable, "-m", "uvicorn", "app:app", "--port", str(port), "--no-access-log"],
            cwd=ROOT / example,
            env=environment(place, SUPERVISOR_DATABASE_URL=db.conninfo, **settings),
            stderr=out,
        )
    try:
        wait_until(lambda: "Uvicorn running" in log.read_text(), 60, "the server listens", rest_s=0.1)
        app = ExampleApp(db, f"http://127.0.0.1:{port}/", log)
        browser.open(app.address)
        yield app
        server.terminate()  # while the page reads
        server.wait(60)
        assert "Application shutdown complete" in log.read_text()
        assert "Traceback" not in log.read_text()
    finally:
        server.kill()
        server.wait()
        browser.open("about:blank")
        print(log.read_text()[-4000:])
