"""Special rules for running Celery tasks, which were not written to be interrupted and run again.

supervisor/celery sets these rules on its handlers. Native handlers have none.
"""

from collections.abc import Callable
from typing import NamedTuple


class TaskRules(NamedTuple):
    """The rules for one task. Every run of a task is protected (`Run.protected` in service/worker/state/run.py).

    Attributes:
        at_most_once: Whether an interrupted task is never run again. No second run can overlap it then, so it
            keeps running without a lease.
        interrupt: Called on the event loop when a run has to stop, with the job's id, its token and the reason.
        was_interrupted: Whether `interrupt` has raised an exception in a task. If so, the process is recycled.
        max_per_worker: A worker is recycled after this many tasks; 0 means never.
        max_peak_bytes: A worker is recycled after a task if its peak resident memory is above this; 0 means never.
        may_prefetch: If it is false, workers that can run the task prefetch nothing, unless SUPERVISOR_PREFETCH is set.
    """

    at_most_once: bool
    interrupt: Callable[[int, int, str], None]
    was_interrupted: Callable[[], bool]
    max_per_worker: int
    max_peak_bytes: int
    may_prefetch: bool = True

    @property
    def recycles_workers(self) -> bool:
        """Whether the framework recycles workers. If so, the subprocesses of finished tasks are left running."""
        return bool(self.max_per_worker or self.max_peak_bytes)
