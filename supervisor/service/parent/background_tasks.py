"""Runs the parent's background tasks, and restarts those that fail. Logs and metrics call such a task a *part*.

    start --> runs until it is cancelled
                  |-- returns: the settings disable it; the other tasks continue
                  '-- raises:  logged with its traceback, counted, and restarted with backoff

A task that keeps failing does not stop the supervisor: running jobs without vacuuming is better than not running them.

Always true: no task can stop the supervisor or another task.

Elsewhere: error handling for a single iteration of a task (periodic.py).
"""

import asyncio
import time
from collections.abc import Callable, Coroutine
from typing import Any, Final

from supervisor.core.metrics import metrics
from supervisor.core.runtime.log import get_logger
from supervisor.core.runtime.pauses import RetryDelays

_FIRST_PAUSE_S: Final = 0.5
LONGEST_PAUSE_S: Final = 30.0
_RESET_BACKOFF_AFTER_S: Final = 60.0  # running for this long resets the task's restart backoff

log = get_logger("parent")


class BackgroundTasks:
    """The background tasks of one group of the parent."""

    def __init__(self) -> None:
        self._tasks: list[asyncio.Task[None]] = []

    def start(
        self, name: str, work: Callable[[], Coroutine[Any, Any, None]], *, longest_pause_s: float = LONGEST_PAUSE_S
    ) -> None:
        """Run *work* until `stop`.

        Args:
            name: The task's name in the log and in the error counter.
            longest_pause_s: The maximum restart delay: how long the supervisor can do without the task.
        """
        loop = asyncio.get_running_loop()
        self._tasks.append(loop.create_task(self._run_with_restarts(name, work, longest_pause_s), name=name))

    async def stop(self) -> None:
        """Cancel all parts and wait until they have ended."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _run_with_restarts(
        self, name: str, work: Callable[[], Coroutine[Any, Any, None]], longest_pause_s: float
    ) -> None:
        pauses = RetryDelays(min(_FIRST_PAUSE_S, longest_pause_s), longest_pause_s)
        while True:
            started_at = time.monotonic()
            try:
                await work()
            except Exception as error:
                worked_s = time.monotonic() - started_at
                if worked_s >= _RESET_BACKOFF_AFTER_S:
                    pauses.reset()
                pause_s = pauses.next_s()
                metrics().errors.labels(name).inc()
                log.error(
                    "parent.part_ended",
                    part=name,
                    error=repr(error),
                    exc_info=error,
                    worked_s=round(worked_s, 1),
                    did=f"restarting it in {pause_s:g} s; all other components keep running",
                )
                await asyncio.sleep(pause_s)
            else:
                log.debug("parent.part_rests", part=name, reason="it has nothing to do with these settings")
                return
