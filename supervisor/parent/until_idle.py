"""Ends the service when there has been nothing to do for a while: `supervisor run --until-idle 10s`.

    a worker holds a job, or a claim found one --> the time starts again
    the time has passed --look once more--> nothing is due --> drain and exit

What a worker can claim counts, and nothing else does. So a job does not count while it is not due, waits at a gate or
for a permit, is in a paused queue, or is of a kind that only others run.

Always true: a service that cannot run jobs, for example because the database is away, is not idle.
"""

import asyncio
import time
from collections.abc import Callable
from typing import Final

from supervisor.parent.common import Common
from supervisor.parent.dispatch.dispatch import Dispatch
from supervisor.parent.workers.workers import Workers
from supervisor.wire.messages import Hungry

_LOOK_EVERY_S: Final = 0.25
_ANSWER_S: Final = 0.5


class UntilIdle:
    """Calls *leave* with the reason when the service has been idle for *idle_s*."""

    def __init__(
        self, common: Common, workers: Workers, dispatch: Dispatch, idle_s: float, leave: Callable[[str], None]
    ) -> None:
        self._common = common
        self._fleet = workers.fleet
        self._poller = dispatch.poller
        self._idle_s = idle_s
        self._leave = leave
        self._worked_at = 0.0
        self._fleet.on_more.add(lambda _: self._worked())
        self._fleet.on_hungry.add(lambda _, message: self._looked(message))

    async def run(self) -> None:
        """Look until the service is idle or this is cancelled."""
        self._worked()
        while True:
            await asyncio.sleep(min(_LOOK_EVERY_S, self._idle_s))
            if self._busy():
                self._worked()
            elif time.monotonic() - self._worked_at >= self._idle_s and await self._nothing_is_due():
                self._leave(f"no job could be claimed or was running for {self._idle_s:g} s")
                return

    def _worked(self) -> None:
        self._worked_at = time.monotonic()

    def _looked(self, message: Hungry) -> None:
        if message.found:
            self._worked()

    def _busy(self) -> bool:
        """Whether some worker holds a job, or it is not known whether jobs could run."""
        return (
            self._fleet.recovering
            or not self._common.health.ready()[0]
            or any(worker.board.glance().holds_jobs for worker in self._fleet.living())
        )

    async def _nothing_is_due(self) -> bool:
        """Look at the tables once more: a notification may have been lost, or not have arrived yet."""
        worked_at, looked_at = self._worked_at, time.monotonic()
        self._poller.look_now()
        while self._poller.looked_at < looked_at:
            if self._busy():
                return False
            await asyncio.sleep(_LOOK_EVERY_S / 10)
        await asyncio.sleep(_ANSWER_S)  # a worker that the look has woken claims its jobs
        return self._worked_at == worked_at and not self._busy()
