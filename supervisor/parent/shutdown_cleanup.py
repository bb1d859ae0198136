"""The last statements of a stop. They share one time limit.

    the workers are gone --> put back the jobs they held --> release their jobs that are on no scoreboard
        --> delete the supervisor's row, store the last counts --> close the connections

Always true: if the database does not answer, the stop waits for it only once, however many statements remain. No
statement is sent after the time limit. If jobs may still be `running` then, the log says so and the exit code is not 0.
Each of these statements may be sent twice without harm.

Elsewhere: the length of the time limit (supervisor/runtime/stop_budget.py); the stop itself (service.py).
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, Protocol

from supervisor.db.connections.link import DatabaseError, first_line
from supervisor.errors import DatabaseUnavailable
from supervisor.runtime import stop_budget
from supervisor.runtime.log import get_logger

_FAILED: Final = (DatabaseUnavailable, DatabaseError, TimeoutError)
_PAUSE_S: Final = 0.02

log = get_logger("parent")


class Closing(Protocol):
    """One or more connections that can be closed."""

    async def close(self) -> None:
        """Close them."""


class ShutdownCleanup:
    """The end of one stop. After *lease_s* seconds other supervisors take over the jobs that were not put back."""

    def __init__(self, lease_s: float) -> None:
        self._lease_s = lease_s
        self._until: float | None = None

    def begin(self, at: float) -> None:
        """Start the time limit at *at* (monotonic seconds), unless it has started already."""
        if self._until is None:
            self._until = at + stop_budget.SETTLE_S

    def stays(self) -> None:
        """Reset the time limit. The service was drained and stays, and its later stop has a time limit of its own."""
        self._until = None

    @property
    def left_s(self) -> float:
        """The seconds that the database may still take."""
        return max(0.0, (self._until or 0.0) - time.monotonic())

    async def put_back(
        self, settled: Callable[[float], Awaitable[bool]], leftovers: Callable[[], Awaitable[None]]
    ) -> bool:
        """Wait until the jobs of ended workers are put back, then release *leftovers*. Returns whether no job is
        left."""
        reason = ""
        if not await settled(self.left_s):
            reason = "the database did not answer"
        else:
            try:
                await self._in_time(leftovers)
            except _FAILED as error:
                reason = _why(error)
        if reason:
            log.error(
                "stop.jobs_left",
                reason=reason,
                waited_s=stop_budget.SETTLE_S,
                did="did not release the jobs that this supervisor had claimed: their status may still be running",
                remedy="none needed: another supervisor requeues them within one lease "
                f"(SUPERVISOR_LEASE_S={self._lease_s:g})",
            )
        return not reason

    async def send(self, what: str, statement: Callable[[], Awaitable[None]], did: str) -> None:
        """Send one of the last statements, if time is left. If it fails, log the event *what* and what it *did*."""
        try:
            await self._in_time(statement)
        except _FAILED as error:
            log.warning(what, reason=_why(error), did=did)

    async def _in_time(self, statement: Callable[[], Awaitable[None]]) -> None:
        """Send *statement*, and again if its connection breaks. Gives up if no connection can be opened.

        A connection that has been idle since a restart of the database fails at its next use, but a new one works.
        """
        async with asyncio.timeout(self.left_s):
            while True:
                try:
                    return await statement()
                except DatabaseUnavailable as error:
                    if not error.unsure:
                        raise
                await asyncio.sleep(_PAUSE_S)

    async def hang_up(self, links: Sequence[Closing]) -> None:
        """Close the connections. If a statement still waits for a silent database, its connection ends with the
        process."""
        closing = [asyncio.get_running_loop().create_task(link.close()) for link in links]
        await asyncio.wait(closing, timeout=min(stop_budget.HANG_UP_S, self.left_s + 0.1))


def _why(error: BaseException) -> str:
    return "the database did not answer in time" if isinstance(error, TimeoutError) else first_line(error)
