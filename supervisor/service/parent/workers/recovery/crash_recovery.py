"""Recovers the jobs of dead workers: stores the outcomes that crash_policy.py decides, and reports them.

    scoreboard, death --judge--> settlements --one transaction--> jobs moved, sessions closed
                                      ^              |
                                      '-- on a database error: retry with backoff, indefinitely
                                                     |
                          counted:    stored runs that the worker had not counted itself
                          announced:  due times of requeued jobs, suspects, a line in the log

Always true: a recovery delays nothing else, and the dead worker is replaced in the meantime. Its scoreboard stays open
until the recovery has finished.

Elsewhere: the rules (crash_policy.py); how a death is noticed, and its cause (fleet.py).
"""

import asyncio
import random
import time
from collections import Counter
from dataclasses import replace
from pathlib import Path
from typing import Final

from supervisor.core.db.connections.link import DatabaseError, first_line, in_transaction
from supervisor.core.db.connections.refusals import NOT_IN_ENCODING
from supervisor.core.db.connections.shared_links import AnyLink
from supervisor.core.db.fetch import rows
from supervisor.core.db.queries import run_ends as run_ends_sql
from supervisor.core.db.queries import sessions as sessions_sql
from supervisor.core.db.queries.worker import Connection
from supervisor.core.metrics import bounded_label, metrics, totals
from supervisor.core.model.claims import SettledJob, Settlement
from supervisor.core.model.outcome import COMMITTED, DISCARDED, Outcome
from supervisor.core.model.transitions import JobEvent
from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.core.runtime.pauses import RetryDelays
from supervisor.core.settings import Settings
from supervisor.errors import DatabaseUnavailable
from supervisor.service.parent.workers.processes.fleet_events import FleetEvents
from supervisor.service.parent.workers.processes.worker_process import WorkerProcess
from supervisor.service.parent.workers.recovery.crash_policy import (
    Death,
    culprit,
    cut_short_runs,
    runs_missing_from_metrics,
    settlements_after_crash,
)
from supervisor.service.wire.scoreboard import Phase, ScoreboardSnapshot
from supervisor.service.wire.scoreboard_layout import MAX_LOGGED_IDS

_PAUSE_S: Final = (0.05, 2.0)

log = get_logger("fleet")


class CrashRecovery:
    """Recovers the jobs of this parent's dead workers, and reports the results to the *events* of their fleet."""

    def __init__(self, link: AnyLink, settings: Settings, metrics_dir: Path, events: FleetEvents) -> None:
        self._link = link
        self._settings = settings
        self._metrics_dir = metrics_dir
        self._events = events
        self._active_count = 0
        self._all_done = asyncio.Event()
        self._all_done.set()
        self._log_throttle = LogThrottle()

    def runs_counted_by(self, identity: int) -> float:
        """Return how many runs the workers with this identity have counted in their metrics files."""
        return sum(totals(self._metrics_dir, "supervisor_jobs_total", "outcome", writer=f"w{identity}").values())

    @property
    def under_way(self) -> bool:
        """Whether any recovery is in progress."""
        return not self._all_done.is_set()

    async def wait(self, timeout_s: float) -> bool:
        """Wait until all recoveries have ended. Returns False if *timeout_s* passed first."""
        try:
            async with asyncio.timeout(timeout_s):
                await self._all_done.wait()
        except TimeoutError:
            return False
        return True

    async def run(self, worker: WorkerProcess, board: ScoreboardSnapshot, death: Death) -> None:
        """Recover the jobs of a dead worker. Returns once their outcomes are stored."""
        self._active_count += 1
        self._all_done.clear()
        started_at = time.monotonic()
        # Read this first: the replacement worker writes to the same metrics files, and may start before the database
        # replies.
        already_counted = round(
            self.runs_counted_by(worker.identity) - worker.initial_run_count - board.runs_in_metrics
        )
        settings = self._settings
        settlements = settlements_after_crash(
            board, death, base_s=settings.retry_base_s, cap_s=settings.retry_cap_s, lingering=worker.lingering.values()
        )
        try:
            moved, live, finished = await self._store(worker.number, board, settlements, cut_short_runs(board, death))
            moved += [SettledJob(job_id, "done", None) for job_id, _ in finished]
            settlements = [
                replace(settlement, outcome=Outcome.done())
                if (settlement.id, settlement.token) in finished
                else settlement
                for settlement in settlements
            ]
            applied = [settlement for settlement in settlements if settlement.id in {job.id for job in moved}]
            self._events.on_recovered()
            self._count_runs(worker, board, settlements, moved, live=live, already_counted=already_counted)
            self._announce_due_times(board, settlements, moved)
            # With max_crashes=0 the crash counts at once, and the job never runs alone to show if it was the cause.
            dead_ids = {job.id for job in moved if job.status == "dead"} if death.stop_reason is None else ()
            started_entries = [entry for entry in board.entries if entry.phase is Phase.STARTED]
            kinds = frozenset(entry.kind for entry in started_entries if entry.job_id in dead_ids)
            if kinds and len({entry.kind for entry in started_entries}) > 1:
                self._events.on_possible_culprits(worker, kinds)
            if settlements:
                log.warning(
                    "worker.recovered",
                    slot=worker.number,
                    pid=worker.pid,
                    jobs=len(settlements),
                    job_ids=[settlement.id for settlement in settlements[:MAX_LOGGED_IDS]],
                    applied=len(moved),
                    charged_job=culprit(applied),
                    took_ms=round((time.monotonic() - started_at) * 1000, 1),
                    **Counter(str(settlement.outcome.event) for settlement in applied),
                )
        finally:
            self._active_count -= 1
            if not self._active_count:
                self._all_done.set()
            worker.close()

    async def _store(
        self, number: int, board: ScoreboardSnapshot, settlements: list[Settlement], cut_short: set[tuple[int, int]]
    ) -> tuple[list[SettledJob], bool, set[tuple[int, int]]]:
        """Store the settlements and close the worker's sessions. No job of a run in *cut_short* stays done.

        Returns:
            The jobs that were moved; whether the worker's session still held its leases; and the runs (id, token) that
            were stored as done, although the worker never got the answer to that commit.
        """
        settings = self._settings
        sessions = [session for session in (board.session, board.next_session) if session]

        buried: dict[int, Settlement] = {}

        async def apply(conn: Connection) -> tuple[list[SettledJob], bool, set[tuple[int, int]]]:
            moved = []
            buried.clear()
            # This also locks the sessions against the reaper, which would charge jobs without knowing what ran.
            live = await sessions_sql.renew(conn, settings.schema_, sessions=sessions, lease_s=settings.lease_s)
            for session in sessions:
                if settlements:
                    moved += await run_ends_sql.settle(
                        conn,
                        settings.schema_,
                        session=session,
                        settlements=settlements,
                        keep=settings.keep_level,
                        unknown_limit_s=settings.unknown_kind_limit_s,
                    )
                await sessions_sql.close_session(conn, settings.schema_, session=session)
            moved_ids = {job.id for job in moved}
            for item in settlements:
                if item.id not in moved_ids and (item.id, item.token) in cut_short:
                    error = Outcome.unfinished_after_commit(item.outcome.error).error
                    if await run_ends_sql.bury_if_finished(conn, settings.schema_, item.id, item.token, error):
                        moved.append(SettledJob(item.id, "dead", None))
                        moved_ids.add(item.id)
                        buried[item.id] = item
            if late := [(entry.job_id, entry.token) for entry in board.entries if entry.reason == DISCARDED]:
                await rows(conn, settings.schema_, "mark_discarded", **run_ends_sql.discarded_parameters(late))
            unmoved = [
                (entry.job_id, entry.token)
                for entry in board.entries
                if entry.job_id not in moved_ids
                and (entry.phase is Phase.STARTED if live else entry.event == JobEvent.DONE)
            ]
            if not unmoved:
                return moved, bool(live), set()
            overtaken = await sessions_sql.find_unstored_runs(conn, settings.schema_, [(*run, True) for run in unmoved])
            return moved, bool(live), set(unmoved) - overtaken

        pauses = RetryDelays(*_PAUSE_S)
        while True:
            try:
                stored = await self._link.call(lambda conn: in_transaction(conn, apply))
            except (DatabaseUnavailable, DatabaseError) as error:
                if isinstance(error, DatabaseError) and error.sqlstate == NOT_IN_ENCODING:
                    settlements = [replace(item, outcome=item.outcome.with_ascii_error()) for item in settlements]
                self._log_throttle.emit(log.warning, "recovery.delayed", slot=number, reason=first_line(error))
                await asyncio.sleep(pauses.next_s() * random.uniform(0.5, 1.5))
            else:
                kinds = {entry.job_id: entry.kind for entry in board.entries}
                for job_id, item in buried.items():
                    headline = (item.outcome.error or "").partition("\n")[0]
                    log.error("job.dead", job_id=job_id, kind=kinds[job_id], error=headline, reason=COMMITTED)
                return stored

    def _count_runs(
        self,
        worker: WorkerProcess,
        board: ScoreboardSnapshot,
        settlements: list[Settlement],
        moved: list[SettledJob],
        *,
        live: bool,
        already_counted: int,
    ) -> None:
        """Count the runs that are stored and that the dead worker has not counted itself."""
        counters = metrics()
        new_statuses = {job.id: job.status for job in moved}
        ended, released = runs_missing_from_metrics(
            board, settlements, new_statuses, live=live, already_counted=already_counted
        )
        for entry, outcome in ended:
            kind = bounded_label("kind", entry.kind)
            counters.jobs.labels(worker.queue_label(entry.queue), kind, outcome).inc()
        for entry in released:
            counters.released.labels(worker.queue_label(entry.queue), entry.reason or "neighbour_died").inc()
        if settlements and not live:
            # Another supervisor reaped the session first, so these settlements changed nothing.
            counters.leases_lost.inc(len(settlements) - len(moved))

    def _announce_due_times(
        self, board: ScoreboardSnapshot, settlements: list[Settlement], moved: list[SettledJob]
    ) -> None:
        """Announce when the jobs that were queued again are due."""
        events = {
            settlement.id: settlement.outcome.event
            for settlement in sorted(settlements, key=lambda settlement: settlement.token)
        }
        suspects = {entry.job_id for entry in board.entries if entry.suspect}
        for job in moved:
            if job.due_in_s is not None and job.due_in_s > 0:
                self._events.on_due(job.due_in_s)
            if job.status == "queued" and (job.id in suspects or events[job.id] == "suspect"):
                self._events.on_suspects(max(0.0, job.due_in_s or 0.0))
