"""Tracks the `min_processes` of the handlers whose queues this supervisor serves.

    declared --> pending --that many processes are ready--> reached, whatever happens to them later
                    '--they cannot fit--> the supervisor exits

Always true: this starts and ends no process. It only tells the placer what to keep.

Elsewhere: the rules (extra_policy.py); the starts (placement.py); pauses after a failed start (extra_failures.py).
"""

import time
from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from supervisor.core.runtime.callbacks import Callbacks
from supervisor.core.runtime.log import get_logger
from supervisor.core.settings import Settings
from supervisor.errors import SettingsInvalid
from supervisor.service.parent.workers.isolation.extra_processes import Extra, ExtraProcesses
from supervisor.service.parent.workers.processes.restart_backoff import RestartBudget
from supervisor.service.parent.workers.processes.worker_process import WorkerProcess
from supervisor.service.wire.hand_over_messages import ProcessNeeds

_YIELDS_FOR_S: Final = 10.0  # after an eviction, so that the replacement does not take the room back at once
_LACKS_MEMORY_S: Final = 5.0  # a shorter lack may be due to other starts, or to a running job

log = get_logger("fleet")


@dataclass(slots=True)
class _Minimum:
    """The minimum of one handler. Times are monotonic."""

    needs: ProcessNeeds
    restarts: RestartBudget
    was_reached: bool = False
    suspended_until: float = 0.0
    lacks_memory_since: float | None = None


class WarmMinimums:
    """The minimums of one supervisor, by handler."""

    def __init__(self, settings: Settings, processes: ExtraProcesses) -> None:
        self._settings = settings
        self._processes = processes
        self._minimums: dict[str, _Minimum] = {}
        self.on_reached: Callbacks[[]] = Callbacks()
        """Called when the processes of a handler are ready for the first time."""
        self.on_impossible: Callbacks[[SettingsInvalid]] = Callbacks()
        """Called if the minimums cannot fit."""
        processes.on_ready.add(self._on_extra_ready)
        processes.on_gone.add(self._on_extra_exit)

    def declare(self, isolated: Collection[ProcessNeeds]) -> None:
        """Take the minimums from the *isolated* handlers that a worker has reported."""
        queues = self._settings.served_queues
        served = [needs for needs in isolated if needs.kind == needs.handler and queues.include(needs.queue)]
        if problem := _lack_of_places(served, self._settings.isolated_workers):
            self.on_impossible(SettingsInvalid([problem]))
            return
        for needs in served:
            if needs.min_processes and needs.handler not in self._minimums:
                self._minimums[needs.handler] = _Minimum(needs, RestartBudget(self._settings))

    def declared(self) -> dict[str, int]:
        """How many processes each handler asks for."""
        return {handler: minimum.needs.min_processes for handler, minimum in self._minimums.items()}

    def to_fill(self) -> list[ProcessNeeds]:
        """The handlers whose missing processes should be started now."""
        return [minimum.needs for minimum in self._minimums.values() if minimum.suspended_until <= time.monotonic()]

    def pending(self) -> list[str]:
        """The handlers for which the supervisor's readiness waits."""
        return [handler for handler, minimum in self._minimums.items() if not minimum.was_reached]

    def short_of_processes(self) -> list[str]:
        """The handlers that have fewer ready processes than they ask for."""
        return [handler for handler, count in self.declared().items() if self._processes.count_ready(handler) < count]

    @property
    def is_loading(self) -> bool:
        """Whether a process is starting for a pending minimum."""
        pending = self.pending()
        return any(extra.is_starting and extra.pool in pending for extra in self._processes.all)

    def note_evicted(self, extra: Extra) -> None:
        """Note that *extra* has been closed to make room."""
        if extra.pool in self.short_of_processes():
            self._minimums[extra.pool].suspended_until = time.monotonic() + _YIELDS_FOR_S

    def note_memory(self, handler: str, *, is_lacking: bool) -> None:
        """Note whether the next process of *handler* lacks memory that no other extra worker is going to free."""
        minimum, now = self._minimums[handler], time.monotonic()
        if not is_lacking or minimum.was_reached:
            minimum.lacks_memory_since = None
        elif minimum.lacks_memory_since is None:
            minimum.lacks_memory_since = now
        elif now - minimum.lacks_memory_since > _LACKS_MEMORY_S:
            problem = (
                f"the handler {handler} has min_processes={minimum.needs.min_processes}, but the container has memory "
                f"for only {self._processes.count_ready(handler)}. Raise the container's memory limit, or lower "
                "min_processes or max_memory_mb"
            )
            self.on_impossible(SettingsInvalid([problem]))

    def _on_extra_ready(self, extra: Extra, _: WorkerProcess) -> None:
        if extra.pool in self.pending() and extra.pool not in self.short_of_processes():
            minimum = self._minimums[extra.pool]
            minimum.was_reached = True
            log.info("isolated.ready", kind=extra.pool, processes=minimum.needs.min_processes)
            self.on_reached()

    def _on_extra_exit(self, extra: Extra) -> None:
        """Back off if processes keep dying without a job, since nothing else limits how often they are replaced."""
        if (minimum := self._minimums.get(extra.pool)) and not (extra.is_starting or extra.closed or extra.jobs):
            minimum.suspended_until = time.monotonic() + minimum.restarts.delay()


def _lack_of_places(served: Collection[ProcessNeeds], limit: int) -> str | None:
    """Why *limit* processes are too few for these isolated handlers, or None."""
    has_others = any(not needs.min_processes for needs in served)
    needed = sum(needs.min_processes for needs in served) + has_others
    if needed <= limit:
        return None
    uses = [f"{needs.handler} has min_processes={needs.min_processes}" for needs in served if needs.min_processes]
    if has_others:
        uses.append("the other isolated handlers need one process")
    return (
        f"SUPERVISOR_ISOLATED_WORKERS is {limit}, but {', and '.join(uses)}. "
        f"Raise it to at least {needed}, or lower min_processes"
    )
