"""Applies changes of the concurrency (the number of slots per worker) at run time.

    SUPERVISOR_CONCURRENCY, or what an operator has set since the start (`supervisor slots`) --> every worker

Always true: a worker that starts later gets the current value. It never exceeds the capacity of the scoreboards.

Elsewhere: reading the operator's value (parent/dispatch/heartbeat.py); one worker's slots (worker/running/executor.py).
"""

from supervisor.core.runtime.log import get_logger
from supervisor.core.settings import Settings
from supervisor.service.parent.workers.processes.fleet import Fleet
from supervisor.service.parent.workers.processes.worker_process import WorkerProcess
from supervisor.service.wire.messages import Slots

log = get_logger("fleet")


class WorkerSlots:
    """The slots of each worker."""

    def __init__(self, settings: Settings, fleet: Fleet) -> None:
        self._settings = settings
        self._fleet = fleet
        self.count = settings.concurrency
        fleet.on_ready.add(lambda worker, _: self._send_slots(worker))
        fleet.on_resumed.add(lambda worker: worker.send(Slots(self.count)))

    def set(self, count: int | None) -> None:
        """Give each worker *count* slots. None restores the value from the settings."""
        new_count = self._settings.concurrency if count is None else min(count, self._settings.most_slots)
        if new_count == self.count:
            return
        log.info("slots.set", slots=new_count, before=self.count, asked=count)
        self.count = new_count
        for worker in self._fleet.ready():
            worker.send(Slots(new_count))

    def _send_slots(self, worker: WorkerProcess) -> None:
        if self.count != self._settings.concurrency:
            worker.send(Slots(self.count))
