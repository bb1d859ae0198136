"""Publishes the jobs that this supervisor's workers are running, for the dashboard.

    not watched         at each renewal interval
    watched             each second; the dashboard requests this with a notification that is valid for some seconds

The data comes from the scoreboards, so it costs the workers nothing and shows what they are actually doing.

Always true: no decision depends on this report. A failed write affects no job, and the next iteration retries.

Elsewhere: the notification (`look` in core/db/queries/dashboard.sql, service/parent/dispatch/notifications.py); the
page that shows this (dashboard/worker_reports.py).
"""

import asyncio
import json
import time
from typing import Final

from supervisor.core.db.queries import parent as parent_sql
from supervisor.core.runtime.pauses import wait_at_most
from supervisor.service.parent.common import Common
from supervisor.service.parent.workers.processes.fleet import Fleet
from supervisor.service.parent.workers.processes.worker_process import WorkerProcess

WATCHED_EVERY_S: Final = 1.0
_MAX_WATCH_S: Final = 60.0
_MAX_JOBS: Final = 100


class RunningJobsReport:
    """Periodically writes the running jobs to the database."""

    def __init__(self, common: Common, fleet: Fleet) -> None:
        self._common = common
        self._fleet = fleet
        self._watched_until = 0.0
        self._wakeup = asyncio.Event()

    def report_for(self, seconds: float) -> None:
        """Report once a second for the next *seconds*, because someone is watching."""
        now = time.monotonic()
        if now >= self._watched_until:
            self._wakeup.set()
        self._watched_until = max(self._watched_until, now + min(max(0.0, seconds), _MAX_WATCH_S))

    async def run(self) -> None:
        """Write until cancelled."""
        while True:
            self._wakeup.clear()
            await self._common.periodic.run(self._write, "showing")
            # Always pause between two writes: they go to the same database as the jobs.
            await asyncio.sleep(min(WATCHED_EVERY_S, self._common.settings.renew_every_s))
            if time.monotonic() >= self._watched_until:
                await wait_at_most(self._wakeup, max(0.0, self._common.settings.renew_every_s - WATCHED_EVERY_S))

    async def _write(self) -> None:
        reports = {
            session: json.dumps(self._worker_report(worker))
            for worker in self._fleet.live_workers()
            for session in worker.sessions()[:1]
        }
        if reports:
            await self._common.links.call(
                lambda conn: parent_sql.store_running_jobs(conn, self._common.schema, reports)
            )

    def _worker_report(self, worker: WorkerProcess) -> dict[str, object]:
        started = [entry for entry in worker.board.started() if not entry.torn]
        started.sort(key=lambda entry: entry.started_ns)
        return {
            "slot": worker.number,
            "pid": worker.pid,
            "state": str(worker.state),
            "role": str(worker.role),
            "running": len(started),
            "claimed": worker.board.read_summary().claimed,
            "jobs": [
                {
                    "id": entry.job_id,
                    "kind": entry.kind.replace("\0", "\ufffd"),
                    "started": round(self._common.clock.to_database(entry.started_ns / 1e9), 3),
                    "phase": "started",
                }
                for entry in started[:_MAX_JOBS]
            ],
        }
