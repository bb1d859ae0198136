"""How a worker treats the tasks of another framework, which were not written to be interrupted and run again.

supervisor/celery sets these rules on its handlers. Native handlers have none.
"""

from collections.abc import Callable
from typing import NamedTuple


class TaskRules(NamedTuple):
    """The rules for one task. Recycling waits for a running task, and so does the kill of its worker for another job.

    Attributes:
        at_most_once: Whether a task that was cut short never runs again. No second run can overlap it then, so it
            keeps running without a lease.
        interrupt: Called on the event loop when a run has to stop, with the job's id, its token and the reason.
        was_interrupted: Whether that has raised an exception in a task of this process, which is recycled then.
        max_per_worker: A worker is recycled after so many tasks; 0 means never.
        max_peak_bytes: A worker is recycled after a task if its peak resident memory is above this; 0 means never.
    """

    at_most_once: bool
    interrupt: Callable[[int, int, str], None]
    was_interrupted: Callable[[], bool]
    max_per_worker: int
    max_peak_bytes: int

    @property
    def has_limits(self) -> bool:
        """Whether the framework recycles workers. It leaves the subprocesses of finished tasks running then."""
        return bool(self.max_per_worker or self.max_peak_bytes)
