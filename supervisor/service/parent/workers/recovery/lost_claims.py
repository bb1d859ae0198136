"""At shutdown, releases jobs that this supervisor's workers claimed but that are on no scoreboard.

Such jobs exist if the reply to a claim was lost, or a worker was killed during a claim. Sweeps normally find them
(parent/maintenance/sweeper.py). But no sweep follows the last supervisor's shutdown, so it must find them itself.

    a worker has exited, and its scoreboard shows an unanswered claim --> unsure
    at shutdown, if unsure --> sweep until no job is held, and no claim is in flight that could add more

Always true: if no claim can have been lost, the shutdown sends no statement for this.

Elsewhere: the statement (functions/070_sweep.sql, sweep_ended); the time limit of a stop (parent/shutdown_cleanup.py).
"""

import asyncio
import time
from collections.abc import Mapping
from typing import Final

from supervisor.core.db.connections.shared_links import AnyLink
from supervisor.core.db.queries import parent as parent_sql
from supervisor.core.model.claims import Lane, Mark
from supervisor.core.runtime.log import get_logger
from supervisor.core.settings import Settings
from supervisor.service.parent.workers.processes.worker_process import WorkerProcess
from supervisor.service.wire.scoreboard import ScoreboardSnapshot

_ROTATE_MARKS_S: Final = 60.0
_SWEPT_WITHIN_S: Final = 300.0  # within this time, the sweeps of a running supervisor meet each job several times
_MIN_SCAN_LIMIT: Final = 5000
_PAUSE_S: Final = 0.05

log = get_logger("parent")


class LostClaims:
    """The lost claims of one supervisor, whose id is *parent*."""

    def __init__(self, link: AnyLink, settings: Settings, parent: int) -> None:
        self._link = link
        self._schema = settings.schema_
        self._parent_id = parent
        self._settings = settings
        self._older_marks: dict[Lane, Mark] = {}
        self._newer_marks: dict[Lane, Mark] = {}
        self._rotate_at = 0.0
        self._unsure_until = 0.0

    @property
    def _scan_limit(self) -> int:
        """An upper bound on the jobs that the workers of a few supervisors may have released to the head of a lane."""
        settings = self._settings
        return max(_MIN_SCAN_LIMIT, 4 * settings.processes * (settings.most_slots + settings.most_prefetched))

    @property
    def unsure(self) -> bool:
        """Whether some worker may have left jobs that are on no scoreboard and that no sweep has found since."""
        return time.monotonic() < self._unsure_until

    def note_marks(self, lanes: Mapping[Lane, Mark]) -> None:
        """Remember the lane marks of a minute or two ago. The jobs of a lost claim come after those marks."""
        now = time.monotonic()
        if now >= self._rotate_at:
            self._rotate_at = now + _ROTATE_MARKS_S
            self._older_marks, self._newer_marks = self._newer_marks or dict(lanes), dict(lanes)

    def note_exit(self, worker: WorkerProcess, board: ScoreboardSnapshot) -> None:
        """Check whether an exited worker may have left leased jobs: it awaited a reply or had changed its session."""
        changed_session = bool(board.next_session) or board.session != worker.session
        if board.db_wait_since_ns or changed_session:
            self._unsure_until = time.monotonic() + _SWEPT_WITHIN_S

    async def release_jobs(self, lanes: Mapping[Lane, Mark], foreign: tuple[str, ...]) -> None:
        """Release the jobs of lost claims in *lanes*. Returns when none is left.

        *foreign* are the kinds that this supervisor's workers do not claim. Raises what Link.call does.
        """
        marks = [(lane, min(mark, self._older_marks.get(lane, Mark()))) for lane, mark in lanes.items()]
        since, released = None, 0
        while self.unsure:
            result = await self._link.call(
                lambda conn, since=since: parent_sql.sweep_ended_sessions(  # type: ignore[misc]
                    conn,
                    self._schema,
                    marks,
                    parent=self._parent_id,
                    scan_limit=self._scan_limit,
                    since=since,
                    foreign=foreign,
                )
            )
            since = since or result.asked_at
            released += result.released
            if not result.held and not result.under_way:
                break
            await asyncio.sleep(_PAUSE_S)
        self._unsure_until = 0.0
        if released:
            log.info(
                "leftovers.released",
                jobs=released,
                reason="this supervisor claimed these jobs, but the database's response was lost",
            )
