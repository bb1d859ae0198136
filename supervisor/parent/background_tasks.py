"""Runs the background tasks of the parent, and restarts those that fail. The log calls such a task a *part*.

    start --> works until it is cancelled
               |-- returns: the settings leave it nothing to do; the other parts go on
               '-- raises:  logged with its traceback, counted, and started again after a pause that grows

If a part fails again and again, the service loses what this part does, but jobs still run. At night, a service that
runs jobs without vacuuming is worth more than one that has stopped.

Always true: no part can end the service or another part.

Elsewhere: one round of a part, and its errors (periodic.py).
"""

import asyncio
import time
from collections.abc import Callable, Coroutine
from typing import Any, Final

from supervisor.metrics import metrics
from supervisor.runtime.log import get_logger
from supervisor.runtime.pauses import Pauses

_FIRST_PAUSE_S: Final = 0.5
LONGEST_PAUSE_S: Final = 30.0
_CALM_S: Final = 60.0  # after a part has worked for this long, its next restart has the shortest pause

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
            name: The name of the part in the log and in the error counter.
            longest_pause_s: The longest pause before a restart: for this long the service can do without the part.
        """
        self._tasks.append(asyncio.get_running_loop().create_task(self._keep(name, work, longest_pause_s), name=name))

    async def stop(self) -> None:
        """Cancel all parts and wait until they have ended."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _keep(self, name: str, work: Callable[[], Coroutine[Any, Any, None]], longest_pause_s: float) -> None:
        pauses = Pauses(min(_FIRST_PAUSE_S, longest_pause_s), longest_pause_s)
        while True:
            began = time.monotonic()
            try:
                await work()
            except Exception as error:
                worked_s = time.monotonic() - began
                if worked_s >= _CALM_S:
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
