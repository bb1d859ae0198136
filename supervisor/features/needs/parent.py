"""The parent's part of the circuit breaker: it sends the states of needs to its workers, and exports them as metrics.

The states arrive with the result of each check of the database's timers, so they cost no extra statement.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Final

from supervisor.db.connections.shared_links import Caller
from supervisor.features.needs import queries as needs_sql
from supervisor.metrics.gauges import Values
from supervisor.parent.workers.worker_process import WorkerProcess
from supervisor.wire.messages import NeedStates

_MOST_NEEDS: Final = 20  # there may be one need for each customer


class NeedBroadcast:
    """Keeps the workers up to date on the needs that have recently been unavailable.

    Args:
        workers: Returns the workers whose processes exist.
    """

    def __init__(self, workers: Callable[[], Iterable[WorkerProcess]]) -> None:
        self._workers = workers
        self._states: dict[str, int | None] = {}

    def update(self, states: Mapping[str, int | None]) -> None:
        """Send *states* to all workers if they have changed."""
        if states != self._states:
            self._states = dict(states)
            for worker in self._workers():
                worker.tell(NeedStates(self._states))

    def send_to_new(self, worker: WorkerProcess) -> None:
        """Send the current states to a worker that has just become ready."""
        if self._states:
            worker.tell(NeedStates(self._states))


async def gauges(link: Caller, schema: str) -> Values:
    """Read the gauges of the needs that have been unavailable for the longest time."""
    needs = await link.call(lambda conn: needs_sql.needs_async(conn, schema))
    away = sorted((one for one in needs if one.away), key=lambda one: -one.age_s)[:_MOST_NEEDS]
    return {
        "need_closed_seconds": {(one.name,): one.age_s for one in away},
        "need_jobs": {(one.name,): one.waiting for one in away},
    }
