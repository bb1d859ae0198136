"""Caches the lanes and their published marks, and sends changes to the workers.

Each maintenance tick reads them from the table `lane`. Notifications and the poller also announce new lanes, so that
the first job of a new queue need not wait for a tick.

Always true: workers receive no lanes until the foreign kinds are known. Otherwise they would claim jobs that other
supervisors should run.
"""

from collections.abc import Callable, Iterable, Mapping

from supervisor.core.model.claims import Lane, Mark, epoch_us
from supervisor.service.parent.kinds import Kinds
from supervisor.service.parent.workers.processes.worker_process import WorkerProcess
from supervisor.service.wire import messages


class KnownLanes:
    """The lanes and their marks. *workers* returns the workers that may claim, and know what they must not."""

    def __init__(self, *, workers: Callable[[], Iterable[WorkerProcess]], kinds: Kinds) -> None:
        self._workers = workers
        self._kinds = kinds
        self.known: dict[Lane, Mark] = {}
        self.announced: set[Lane] = set()
        """Announced lanes that are not in the table `lane` yet."""

    def of_queue(self, queue: str) -> list[Lane]:
        """The known lanes of *queue*."""
        return [lane for lane in self.known if lane.queue == queue]

    def send_all(self, worker: WorkerProcess) -> None:
        """Send all lanes to *worker*, which knows none yet."""
        worker.send(_message(self.known.items(), ()))

    def announce(self, lanes: Iterable[Lane]) -> None:
        """Add *lanes*, and send the new ones to the workers."""
        if not (new_lanes := [lane for lane in lanes if lane not in self.known]):
            return
        self.known.update((lane, Mark()) for lane in new_lanes)
        self.announced.update(new_lanes)
        self._send([(lane, Mark()) for lane in new_lanes], ())

    def refresh(self, stored_marks: Mapping[Lane, Mark]) -> None:
        """Update the cache from the table `lane`, and send the changes to the workers."""
        self.announced.difference_update(stored_marks)
        changed = [(lane, mark) for lane, mark in stored_marks.items() if self.known.get(lane) != mark]
        removed = [lane for lane in self.known if lane not in stored_marks and lane not in self.announced]
        for lane in removed:
            del self.known[lane]
        self.known.update(changed)
        self._send(changed, removed)

    def _send(self, changed: list[tuple[Lane, Mark]], removed: Iterable[Lane]) -> None:
        if (changed or removed) and self._kinds.are_foreign_kinds_known:
            message = _message(changed, removed)
            for worker in self._workers():
                worker.send(message)


def _message(lanes: Iterable[tuple[Lane, Mark]], removed: Iterable[Lane]) -> messages.Lanes:
    return messages.Lanes(
        tuple(messages.LaneStart(lane.queue, lane.priority, epoch_us(mark.at), mark.id) for lane, mark in lanes),
        tuple(messages.LaneName(lane.queue, lane.priority) for lane in removed),
    )
