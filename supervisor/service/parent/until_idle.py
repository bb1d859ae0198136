"""Implements `supervisor run --until-idle 10s`: exit after a period without work.

    a worker holds a job, or a claim found one --> the idle period restarts
    the period has passed --poll once more--> nothing is due --> drain and exit
                                              '--except jobs whose processes keep failing to start--> exit with an error

Only jobs that a worker can claim, or that wait for an extra worker, count as work. That excludes jobs that are not due,
blocked, held back by a concurrency limit, in a paused queue, or of a foreign kind. The supervisor does wait
for a workflow that is about to be woken, even if that wake is delayed.

Always true: a supervisor that cannot run jobs, for example during a database outage, is not idle.
"""

import asyncio
import time
from collections.abc import Callable
from typing import Final

from supervisor.core.db.queries.parent import wake_is_pending
from supervisor.service.parent.common import Common
from supervisor.service.parent.dispatch.dispatch import Dispatch
from supervisor.service.parent.health import Degraded
from supervisor.service.parent.workers.workers import Workers
from supervisor.service.wire.hand_over_messages import CallEnded, HandOverMessage
from supervisor.service.wire.messages import Hungry

_CHECK_EVERY_S: Final = 0.25
_CLAIM_WAIT_S: Final = 0.5
_MAX_FAILED_STARTS: Final = 5


class UntilIdle:
    """Calls *leave* with the reason when the supervisor has been idle for *idle_s*, or *fail* if it is stuck."""

    def __init__(
        self,
        common: Common,
        workers: Workers,
        dispatch: Dispatch,
        idle_s: float,
        leave: Callable[[str], None],
        fail: Callable[[str], None],
    ) -> None:
        self._common = common
        self._fleet = workers.fleet
        self._extras = workers.extras
        self._waiting_line = workers.waiting_line
        self._poller = dispatch.poller
        self._idle_s = idle_s
        self._leave = leave
        self._fail = fail
        self._worked_at = 0.0
        self._ran_at = 0.0  # unlike `_worked_at`, this ignores claims of jobs that then get no process
        self._ended_runs = 0
        self._outage_at = 0.0
        self._fleet.on_hand_over.add(lambda _, message: self._on_hand_over(message))
        self._fleet.on_full_claim.add(lambda _: self._note_work())
        self._fleet.on_hungry.add(lambda _, message: self._on_hungry(message))

    async def run(self) -> None:
        """Check until the supervisor is idle or this task is cancelled."""
        self._worked_at = self._ran_at = time.monotonic()
        while True:
            await asyncio.sleep(min(_CHECK_EVERY_S, self._idle_s))
            self._observe()
            idle_since = self._ran_at if self._stuck_kinds() else self._worked_at
            if self._is_busy():
                self._note_work()
            elif time.monotonic() - idle_since >= self._idle_s and await self._nothing_is_due():
                break
        if stuck := self._stuck_kinds():
            self._fail(
                f"the processes of {', '.join(stuck[:20])} have failed to start {_MAX_FAILED_STARTS} times in a row, "
                f"and no other job is due: {self._extras.failed_starts(stuck[0]).reason}"
            )
        else:
            self._leave(f"no job could be claimed or was running for {self._idle_s:g} s")

    def _observe(self) -> None:
        ended_runs = sum(worker.board.read_header().ended for worker in self._fleet.ready())
        if ended_runs != self._ended_runs:
            self._ended_runs, self._ran_at = ended_runs, time.monotonic()
        if Degraded.DATABASE_UNREACHABLE in self._common.health.facts.degraded:
            self._outage_at = time.monotonic()

    def _on_hand_over(self, message: HandOverMessage) -> None:
        if isinstance(message, CallEnded):
            self._ran_at = time.monotonic()

    def _waiting_kinds(self) -> set[str]:
        return {*self._extras.bottlenecks_by_kind(), *self._extras.minimums.pending()}

    def _stuck_kinds(self) -> list[str]:
        """The kinds that wait for a process in vain. A failure during an outage of the database proves nothing."""
        streaks = {kind: self._extras.failed_starts(kind) for kind in self._waiting_kinds()}
        return sorted(
            kind
            for kind, streak in streaks.items()
            if streak.starts >= _MAX_FAILED_STARTS and streak.at > self._outage_at
        )

    def _note_work(self) -> None:
        self._worked_at = time.monotonic()

    def _on_hungry(self, message: Hungry) -> None:
        if message.found:
            self._note_work()

    def _is_busy(self) -> bool:
        """Whether some worker holds a job, a job waits for a process, or it is not known whether jobs could run."""
        return (
            self._fleet.recovery.under_way
            or not self._common.health.can_run_jobs()
            or not self._waiting_kinds().issubset(self._stuck_kinds())
            or any(worker.board.read_summary().holds_jobs for worker in self._fleet.live_workers())
        )

    async def _wait_for_wakes(self) -> bool:
        """Wait until whatever has arrived by now has woken its workflow. Return False if a query has failed."""
        common, began_at, is_pending = self._common, time.monotonic(), False

        async def read() -> None:
            nonlocal is_pending
            ago_s = time.monotonic() - began_at
            is_pending = await common.links.call(lambda conn: wake_is_pending(conn, common.schema, ago_s=ago_s))

        while await common.periodic.run(read, "idle"):
            if not is_pending:
                return True
            await asyncio.sleep(_CHECK_EVERY_S)
        return False

    async def _nothing_is_due(self) -> bool:
        """Poll once more, because a notification may have been lost or delayed."""
        worked_at = self._worked_at
        if not await self._wait_for_wakes():
            return False
        poll_requested_at = time.monotonic()
        self._poller.poll_now()
        while self._poller.polled_at < poll_requested_at or not self._waiting_line.was_read_since(poll_requested_at):
            if self._is_busy():
                return False
            await asyncio.sleep(_CHECK_EVERY_S / 10)
        await asyncio.sleep(_CLAIM_WAIT_S)  # let a worker that the poll has woken claim its jobs
        return self._worked_at == worked_at and not self._is_busy()
