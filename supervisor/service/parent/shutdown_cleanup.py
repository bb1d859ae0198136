"""The final database statements of a shutdown, which share one deadline.

    the workers have exited --> requeue the jobs they held --> release their jobs that are on no scoreboard
        --> delete the supervisor's row, store the last counts --> close the connections

Always true: a shutdown waits for an unresponsive database only once, however many statements remain. No statement is
sent after the deadline. If jobs may still be `running` then, that is logged and the exit code is not 0.

All of these statements are idempotent.

Elsewhere: the time budget (supervisor/core/runtime/stop_budget.py); the shutdown sequence (service.py).
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, Protocol

from supervisor.core.db.connections.link import DatabaseError, first_line
from supervisor.core.runtime import stop_budget
from supervisor.core.runtime.log import get_logger
from supervisor.errors import DatabaseUnavailable

_STATEMENT_ERRORS: Final = (DatabaseUnavailable, DatabaseError, TimeoutError)
_PAUSE_S: Final = 0.02

log = get_logger("parent")


class Closeable(Protocol):
    """One or more connections that can be closed."""

    async def close(self) -> None:
        """Close them."""


class ShutdownCleanup:
    """The last phase of a shutdown. Other supervisors recover any jobs that it leaves, after *lease_s* seconds."""

    def __init__(self, lease_s: float) -> None:
        self._lease_s = lease_s
        self._deadline: float | None = None

    def begin(self, at: float) -> None:
        """Start the time limit at *at* (monotonic seconds), unless it has started already."""
        if self._deadline is None:
            self._deadline = at + stop_budget.SETTLE_S

    def clear_deadline(self) -> None:
        """Clear the deadline. The supervisor kept running after its drain, so its exit gets a new one."""
        self._deadline = None

    @property
    def left_s(self) -> float:
        """The seconds left until the deadline."""
        return max(0.0, (self._deadline or 0.0) - time.monotonic())

    async def requeue_jobs(
        self, wait_for_recovery: Callable[[float], Awaitable[bool]], leftovers: Callable[[], Awaitable[None]]
    ) -> bool:
        """Wait for the recovery of exited workers, then release *leftovers*. Returns whether both succeeded."""
        reason = ""
        if not await wait_for_recovery(self.left_s):
            reason = "the database did not answer"
        else:
            try:
                await self._retry_until_deadline(leftovers)
            except _STATEMENT_ERRORS as error:
                reason = _failure_reason(error)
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

    async def send(self, event: str, statement: Callable[[], Awaitable[None]], did: str) -> None:
        """Send a final statement, if time is left. On failure, log *event* with the field *did*."""
        try:
            await self._retry_until_deadline(statement)
        except _STATEMENT_ERRORS as error:
            log.warning(event, reason=_failure_reason(error), did=did)

    async def _retry_until_deadline(self, statement: Callable[[], Awaitable[None]]) -> None:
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

    async def close_connections(self, links: Sequence[Closeable]) -> None:
        """Close the connections. One that is stuck on an unresponsive database is left to close at process exit."""
        close_tasks = [asyncio.get_running_loop().create_task(link.close()) for link in links]
        await asyncio.wait(close_tasks, timeout=min(stop_budget.CLOSE_CONNECTIONS_S, self.left_s + 0.1))


def _failure_reason(error: BaseException) -> str:
    return "the database did not answer in time" if isinstance(error, TimeoutError) else first_line(error)
