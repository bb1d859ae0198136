"""Answers people who ask where a running job is.

    notification ------------------------------.
    no notifications arrive: ask the database --+--> the job's worker --> a row of `stack`

Always true: no decision depends on it. A question that is lost is asked again by its caller.

Elsewhere: the table (functions/056_stacks.sql); asking (features/stacks/api.py); the worker
(features/stacks/worker_socket.py).
"""

import asyncio
import json
import time
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

from supervisor.db.connections.shared_links import Caller
from supervisor.features.stacks import queries as stacks_sql
from supervisor.features.stacks.model import to_data
from supervisor.parent.health import HealthState
from supervisor.parent.periodic import Periodic, wait_at_most
from supervisor.parent.workers.worker_process import WorkerProcess
from supervisor.settings import Settings
from supervisor.wire.scoreboard import ScoreboardEntry

_PATIENCE_S: Final = 1.0
_PAUSE_S: Final = 0.05
_MOST: Final = 100
_HELD: Final = (
    "C code is holding the worker's GIL, so only the stacks of threads can be read, not those of waiting asyncio tasks."
)
_SILENT: Final = (
    "Its worker does not answer. Possible causes: the process is stopped or gets no CPU time; the patch `stacks` is "
    "off; or C code is holding the GIL, and either the application handles signal 59 or the system is not Linux."
)


class StackQuestions:
    """The questions about jobs of this parent's workers.

    Args:
        workers: Returns the workers whose processes exist.
        health: Says whether notifications arrive. Call `look_now` when that changes.
    """

    def __init__(
        self,
        link: Caller,
        settings: Settings,
        *,
        periodic: Periodic,
        workers: Callable[[], Iterable[WorkerProcess]],
        health: HealthState,
    ) -> None:
        self._link = link
        self._settings = settings
        self._periodic = periodic
        self._workers = workers
        self._health = health
        self._asked: set[int] = set()
        self._wake = asyncio.Event()

    def heard(self, job_id: int) -> None:
        """Act on a notification: somebody asks where this job is. It may run at another supervisor."""
        if len(self._asked) < _MOST:
            self._asked.add(job_id)
            self._wake.set()

    def look_now(self) -> None:
        """Note that notifications may be lost from now on."""
        self._wake.set()

    async def run(self) -> None:
        """Answer until cancelled."""
        while True:
            if self._health.listening:
                await self._wake.wait()
            else:
                await wait_at_most(self._wake, self._settings.poll_without_listen_s)
            self._wake.clear()
            await self._periodic.run(self._answer_all, "stacks")
            await asyncio.sleep(_PAUSE_S)  # any client can send notifications

    async def _answer_all(self) -> None:
        asked, self._asked = self._asked, set()
        schema = self._settings.schema_
        if not self._health.listening and any(worker.busy for worker in self._workers()):
            asked.update(await self._link.call(lambda conn: stacks_sql.open_questions(conn, schema, most=_MOST)))
        if not asked:
            return
        runs = [(worker, one) for worker in self._workers() for one in worker.board.started() if one.job_id in asked]
        answers = await asyncio.gather(*(self._answer(*run) for run in runs))
        for (_, entry), answer in zip(runs, answers, strict=True):
            if answer is not None:
                run = (entry.job_id, entry.token)
                await self._link.call(partial(stacks_sql.store, schema=schema, run=run, answer=answer))

    async def _answer(self, worker: WorkerProcess, entry: ScoreboardEntry) -> str | None:
        """The answer as JSON; None if the run has ended meanwhile."""
        seen = await worker.stacks.read(entry, patience_s=_PATIENCE_S)
        if not worker.runs(entry):
            return None
        note = _SILENT if seen is None else _HELD if seen.held else None
        if seen is not None and seen.on_loop is not None:
            note = f"{note} The event loop is in job {seen.on_loop}."
        elif note is None and worker.blocked_since is not None:
            note = f"The event loop of its worker has been blocked for {time.monotonic() - worker.blocked_since:.0f} s."
        return json.dumps({"pid": worker.pid, "stacks": to_data(seen.stacks if seen else ()), "note": note})
