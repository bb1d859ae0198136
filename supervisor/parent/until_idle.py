"""Implements `supervisor run --until-idle 10s`: exit after a period without work.

    a worker holds a job, or a claim found one --> the idle period restarts
    the period has passed --poll once more--> nothing is due --> drain and exit

Only jobs that a worker can claim, or that wait for an extra worker, count as work. That excludes jobs that are not due,
blocked, held back by a concurrency limit, in a paused queue, or of a foreign kind.

Always true: a supervisor that cannot run jobs, for example during a database outage, is not idle.
"""

import asyncio
import time
from collections.abc import Callable
from typing import Final

from supervisor.parent.common import Common
from supervisor.parent.dispatch.dispatch import Dispatch
from supervisor.parent.workers.workers import Workers
from supervisor.wire.messages import Hungry

_CHECK_EVERY_S: Final = 0.25
_CLAIM_WAIT_S: Final = 0.5


class UntilIdle:
    """Calls *leave* with the reason when the supervisor has been idle for *idle_s*."""

    def __init__(
        self, common: Common, workers: Workers, dispatch: Dispatch, idle_s: float, leave: Callable[[str], None]
    ) -> None:
        self._common = common
        self._fleet = workers.fleet
        self._extras = workers.extras
        self._waiting_line = workers.waiting_line
        self._poller = dispatch.poller
        self._idle_s = idle_s
        self._leave = leave
        self._worked_at = 0.0
        self._fleet.on_full_claim.add(lambda _: self._note_work())
        self._fleet.on_hungry.add(lambda _, message: self._on_hungry(message))

    async def run(self) -> None:
        """Check until the supervisor is idle or this task is cancelled."""
        self._note_work()
        while True:
            await asyncio.sleep(min(_CHECK_EVERY_S, self._idle_s))
            if self._is_busy():
                self._note_work()
            elif time.monotonic() - self._worked_at >= self._idle_s and await self._nothing_is_due():
                self._leave(f"no job could be claimed or was running for {self._idle_s:g} s")
                return

    def _note_work(self) -> None:
        self._worked_at = time.monotonic()

    def _on_hungry(self, message: Hungry) -> None:
        if message.found:
            self._note_work()

    def _is_busy(self) -> bool:
        """Whether some worker holds a job, a job waits for a process, or it is not known whether jobs could run."""
        return (
            self._fleet.recovering
            or not self._common.health.ready()[0]
            or bool(self._extras.bottlenecks_by_kind())
            or any(worker.board.read_summary().holds_jobs for worker in self._fleet.live_workers())
        )

    async def _nothing_is_due(self) -> bool:
        """Poll once more, because a notification may have been lost or delayed."""
        worked_at, poll_requested_at = self._worked_at, time.monotonic()
        self._poller.poll_now()
        while self._poller.polled_at < poll_requested_at or not self._waiting_line.was_read_since(poll_requested_at):
            if self._is_busy():
                return False
            await asyncio.sleep(_CHECK_EVERY_S / 10)
        await asyncio.sleep(_CLAIM_WAIT_S)  # let a worker that the poll has woken claim its jobs
        return self._worked_at == worked_at and not self._is_busy()
