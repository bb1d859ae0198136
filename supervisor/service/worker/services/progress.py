"""Stores the progress of running jobs in batches: the latest value of each job, at most once a second.

    job.progress() --report, any thread--> latest value per run --tick, at most once a second--> one statement

Always true: reporting progress never waits. The database stores a value only while its run still holds the job. One
statement is under way at a time. If it fails because the database is unreachable, its values are sent again, unless a
newer value has come or the run has ended.

Elsewhere: which values are allowed (core/model/job.py); the statement (functions/056_progress.sql); the progress of a
job that has called a step (workflows/journal/reports.py).
"""

import asyncio
import time
from collections.abc import Callable
from typing import Final

from supervisor.core.db.connections.link import DatabaseError, Link, first_line
from supervisor.core.db.queries import run_ends as run_ends_sql
from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.errors import DatabaseUnavailable
from supervisor.service.worker.state.run import Run, RunKey

_STORE_INTERVAL_S: Final = 1.0
_MAX_BATCH_SIZE: Final = 500

log = get_logger("worker")


class Progress:
    """The latest progress of one worker's runs."""

    def __init__(self, link: Link, schema: str, session: Callable[[], int]) -> None:
        self._link = link
        self._schema = schema
        self._session = session
        self._latest: dict[RunKey, tuple[Run, float, str | None]] = {}
        self._stored: dict[RunKey, tuple[float, str | None]] = {}
        self._send_task: asyncio.Task[None] | None = None
        self._sent_at = -_STORE_INTERVAL_S
        self._log_throttle = LogThrottle()

    def report(self, run: Run, share: float, note: str | None) -> None:
        """Keep the latest progress of *run*. Thread-safe, because it is a single assignment."""
        self._latest[run.key] = (run, share, note)

    def tick(self) -> None:
        """Store new values if the last statement was at least a second ago. Call it a few times a second."""
        if not self._latest or self._send_task is not None or time.monotonic() - self._sent_at < _STORE_INTERVAL_S:
            return
        self._sent_at = time.monotonic()
        self._send_task = asyncio.get_running_loop().create_task(self._send())
        self._send_task.add_done_callback(self._on_send_done)

    def _on_send_done(self, task: asyncio.Task[None]) -> None:
        self._send_task = None
        if not task.cancelled() and (error := task.exception()) is not None:
            log.error("progress.failed", error=repr(error), exc_info=error)

    async def _send(self) -> None:
        batch: list[tuple[Run, float, str | None]] = []
        while self._latest and len(batch) < _MAX_BATCH_SIZE:
            key, latest = self._latest.popitem()
            run, share, note = latest
            has_steps = run.root is not None and run.root.is_durable
            if run.outcome is None and not (run.lost or has_steps) and self._stored.get(key) != (share, note):
                batch.append(latest)
        self._stored = {run.key: (share, note) for run, share, note in batch}
        if not batch:
            return
        rows = [(run.job.id, run.job.token, share, note) for run, share, note in batch]
        try:
            await self._link.call(
                lambda conn: run_ends_sql.store_progress(conn, self._schema, session=self._session(), reports=rows)
            )
        except DatabaseUnavailable as error:
            self._stored = {}
            for unstored in batch:
                self._latest.setdefault(unstored[0].key, unstored)
            self._log_throttle.emit(log.warning, "progress.delayed", reason=error.reason, runs=len(batch))
        except DatabaseError as error:
            self._log_throttle.emit(log.warning, "progress.refused", reason=first_line(error), runs=len(batch))
