"""A worker's drain: its deadline, and the steps from the last claim to the exit.

    begin --> running jobs finish, until the deadline --> the rest are interrupted --> results are stored
          --> the session is closed --> stop hooks --> Drained --> connections are closed

Always true: jobs that are still running at the deadline stay on the scoreboard as started. The parent releases them
after this process has exited. If the parent is dead, they stay leased until the lease expires. So a second run never
overlaps the first. Except in a shutdown, the deadline waits for protected runs (run.py).

A shutdown interrupts only the repeatable runs at the deadline, and waits for the others. That wait ends on Stop, and if
the parent dies, because nothing could then enforce a timeout or end the wait.

Elsewhere: what begins a drain (main.py); the exit of the process (starting/boot.py).
"""

import asyncio
import time
from collections import defaultdict
from collections.abc import Callable, Coroutine
from typing import Final

from supervisor.core.db.connections.link import first_line
from supervisor.core.runtime.clock import remaining
from supervisor.core.runtime.log import get_logger
from supervisor.core.runtime.pauses import wait_at_most
from supervisor.core.runtime.stop_budget import AFTER_UNREPEATABLE_S
from supervisor.errors import DatabaseUnavailable
from supervisor.service.wire.messages import Drained
from supervisor.service.worker.claiming.claim_loop import ClaimLoop
from supervisor.service.worker.running.executor import Executor
from supervisor.service.worker.state.run import Run, RunKey
from supervisor.service.worker.state.session import Session

_PROTECTED_POLL_S: Final = 0.05
_CUT_GRACE_S: Final = 0.5
_LAST_STORE_S: Final = 0.7
"""Added to _CUT_GRACE_S, this must be less than the parent's delay before a kill, so that Drained is still sent."""
_MAX_EXPORT_S: Final = 2.0
_MIN_EXPORT_S: Final = 0.2
_SHUTDOWN_REASONS: Final = ("drain", "stop", "signal", "parent_lost")
"""The reasons for a drain whose deadline also applies to protected runs."""

logger = get_logger("worker")


class WorkerDrain:
    """The drain of the worker with this *number*. *timeout_s* is the drain timeout."""

    def __init__(self, number: int, timeout_s: float) -> None:
        self._number = number
        self._timeout_s = timeout_s
        self._deadline: float | None = None
        self._deadline_moved = asyncio.Event()
        self.is_shutdown = False
        """Whether the whole supervisor may be stopping. Otherwise only this worker is being replaced."""
        self.fenced = False
        """Whether the jobs must stop because their lease could not be renewed."""
        self._orphaned = False
        self._waits_for_unrepeatable = True
        self.begun = asyncio.Event()

    @property
    def left_s(self) -> float:
        """The time until the deadline."""
        return remaining(self._deadline or 0.0)

    @property
    def flush_timeout_s(self) -> float:
        """The timeout for flushing logs or traces. All results are stored, so it may use the rest of the drain."""
        return min(_MAX_EXPORT_S, max(_MIN_EXPORT_S, self.left_s))

    def request(self, reason: str, deadline: float | None = None) -> None:
        """Note a request to drain by *deadline*, or within the drain timeout. The earliest deadline applies."""
        deadline = time.monotonic() + self._timeout_s if deadline is None else deadline
        self.is_shutdown |= reason in _SHUTDOWN_REASONS
        self._orphaned |= reason == "parent_lost"
        self._waits_for_unrepeatable &= reason not in ("stop", "parent_lost")
        if self._deadline is None or deadline < self._deadline:
            self._deadline = deadline
            self._deadline_moved.set()

    async def end_jobs(
        self, executor: Executor, claim_loop: ClaimLoop, claim_task: asyncio.Task[None], session: Session
    ) -> Drained:
        """Let the running jobs finish or interrupt them, and store the results. *claim_task* runs *claim_loop*."""
        finished_before = claim_loop.jobs_done
        while not self.is_shutdown and any(run.protected for run in executor.active_runs()):
            self._deadline = time.monotonic() + self._timeout_s
            await asyncio.sleep(_PROTECTED_POLL_S)
        await self._wait_while(lambda: bool(executor.active_runs()))
        interrupted = await self._wait_for_unrepeatable(executor) if self._must_outlast_deadline(executor) else set()
        finished = claim_loop.jobs_done - finished_before
        interrupted.update(executor.running)
        if executor.running:
            executor.interrupt(recycled=not self.is_shutdown)
            # The parent kills at its own, later deadline; give cancelled handlers a moment to clean up.
            self._deadline = time.monotonic() + _CUT_GRACE_S
            await self._wait_while(lambda: bool(executor.active_runs()))
        claim_loop.close()
        try:
            async with asyncio.timeout(self.left_s + _LAST_STORE_S):
                await claim_task
                if not executor.running and not claim_loop.unstored_runs():
                    await session.close()  # otherwise the parent queues the jobs on the scoreboard again
        except (TimeoutError, DatabaseUnavailable) as error:
            logger.warning(
                "drain.unstored",
                slot=self._number,
                results=claim_loop.unstored_count,
                reason=first_line(error) or "the deadline passed",
                did="left these jobs to the parent" if not self._orphaned else "left these jobs to another supervisor",
            )
            interrupted |= claim_loop.unstored_runs()
        return Drained(finished, claim_loop.released, len(interrupted), closed=not session.id)

    def _must_outlast_deadline(self, executor: Executor) -> bool:
        return self._waits_for_unrepeatable and any(run.unrepeatable for run in executor.active_runs())

    async def _wait_for_unrepeatable(self, executor: Executor) -> set[RunKey]:
        """Interrupt the repeatable runs, and wait for the others. Return the interrupted ones."""
        repeatable = {key: run for key, run in executor.running.items() if not run.unrepeatable}
        for run in repeatable.values():
            run.stop("drain")
        while self._must_outlast_deadline(executor):  # noqa: ASYNC110 - as in `_wait_while`
            await asyncio.sleep(_PROTECTED_POLL_S)
        if self._waits_for_unrepeatable:
            self._deadline = time.monotonic() + AFTER_UNREPEATABLE_S
        return set(repeatable)

    def log_interrupted(self, executor: Executor) -> None:
        """Log the jobs that still run as the process exits.

        Without a parent, the session stays open until its lease expires. Closing it now would let other workers start
        these jobs while nothing guarantees that this process has exited.
        """
        ids_by_fate = defaultdict[str, set[int]](set)
        for run in executor.active_runs():
            ids_by_fate[self._fate(run)].add(run.job.id)
        for fate, ids in ids_by_fate.items():
            logger.warning(
                "drain.cut",
                slot=self._number,
                job_ids=sorted(ids)[:20],
                did=f"interrupted them; {fate}",
                remedy=self._remedy(),
            )

    def _fate(self, run: Run) -> str:
        if run.finished:
            return "they do not run again, because their transactions have committed"
        if run.unrepeatable:
            return "they do not run again, because they allow no retry"
        return "they are requeued " + ("when their lease expires" if self._orphaned else "without using an attempt")

    def _remedy(self) -> str:
        if self.fenced:
            return "the lease could not be renewed: raise SUPERVISOR_LEASE_S to survive longer database outages"
        if self._orphaned:
            return "find out why the parent process died"
        return "raise SUPERVISOR_DRAIN_TIMEOUT_S, and the platform's grace period above it"

    async def _wait_while(self, is_busy: Callable[[], bool]) -> None:
        """Wait until *is_busy* returns false or the deadline passes. The deadline may change meanwhile."""
        while is_busy() and (left_s := self.left_s) > 0:
            # Polling is cheap, and up to 10 ms late. An event would have to be set wherever a run can end.
            self._deadline_moved.clear()
            await wait_at_most(self._deadline_moved, min(left_s, 0.01))


async def close_quietly(closing: Coroutine[None, None, None]) -> None:
    """Await *closing*, and only log a failure: all results are stored, so a broken connection does no harm."""
    try:
        await closing
    except (Exception, asyncio.CancelledError) as error:
        logger.info("connection.not_closed", reason=repr(error))
